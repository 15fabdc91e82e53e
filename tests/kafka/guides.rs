//! The services of `docs/rust.md`, `python.md`, `node.md` and `spring.md` do what those pages say.

use std::fs;

use inbox_test_support::inbox::Session;
use nix::sys::signal::Signal;
use sequential_inbox_client::consumer::Consumer;

use crate::{
    CLUSTER, faults, in_each_language,
    instance::{Example, GUIDES, Language},
    share_servers,
    world::{INBOX_SQL, MIGRATION, STOCK, World},
};

fn file_of_guide(path: &str) -> String {
    fs::read_to_string(format!("{GUIDES}/{path}")).expect(path)
}

#[expect(dead_code, reason = "the README's lines only have to compile")]
async fn readme(orders: Consumer<sqlx::PgPool>) -> anyhow::Result<()> {
    include!(concat!(env!("OUT_DIR"), "/readme_kafka.rs"));
    Ok(())
}

#[expect(
    dead_code,
    reason = "the examples of the module `kafka` only have to compile"
)]
async fn rustdoc(orders: Consumer<sqlx::PgPool>) -> anyhow::Result<()> {
    let run = include!(concat!(env!("OUT_DIR"), "/kafka-1.rs"));
    let identify = include!(concat!(env!("OUT_DIR"), "/kafka-2.rs"));
    identify();
    Ok(run(orders).await?)
}

#[test]
fn all_guides_have_the_migration_of_these_tests() {
    for language in ["rust", "python", "node"] {
        assert_eq!(file_of_guide(&format!("{language}/orders.sql")), MIGRATION);
    }
}

#[test]
fn the_guides_print_the_examples() {
    for (page, folder, files) in [
        (
            "rust",
            "../../examples/kafka",
            ["src/handler.rs", "src/main.rs"],
        ),
        (
            "python",
            "../../examples/python/kafka",
            ["handler.py", "service.py"],
        ),
        (
            "node",
            "../../examples/typescript/kafka",
            ["handler.mjs", "service.mjs"],
        ),
    ] {
        let text = fs::read_to_string(format!("../../docs/{page}.md")).expect(page);
        for file in files {
            let (_, rest) = text
                .split_once(&format!("Save this as `{file}`:\n\n```"))
                .expect(file);
            let shown = rest
                .split_once('\n')
                .and_then(|(_, it)| it.split("```").next());
            let example = fs::read_to_string(format!("{folder}/{file}")).expect(file);
            assert_eq!(shown, Some(&*example));
        }
    }
}

/// TLS, signals and aborted transactions depend on these features and versions.
#[test]
fn the_guides_install_the_libraries_of_the_examples() {
    for library in ["sqlx = ", "tokio = "] {
        let line = |text: &'static str| {
            text.lines()
                .find(|it| it.starts_with(library))
                .expect(library)
        };
        assert_eq!(
            line(include_str!("../../docs/rust.md")),
            line(include_str!("../../examples/kafka/Cargo.toml"))
        );
    }
    let package: serde_json::Value = include_str!("../../examples/typescript/package.json")
        .parse()
        .unwrap();
    let version = package["dependencies"]["@platformatic/kafka"].as_str();
    let (major, _) = version.unwrap().split_once('.').unwrap();
    let page = include_str!("../../docs/node.md");
    assert!(page.contains(&format!(" @platformatic/kafka@{major} ")));
}

/// The tests run the example. `scripts/sdk/spring.sh` builds the page with its own pom, and runs its test.
#[test]
fn the_spring_guide_shows_the_example() {
    let read = |file: &str| {
        let example =
            fs::read_to_string(format!("../../examples/spring/src/main/{file}")).expect(file);
        (file_of_guide(&format!("spring/src/main/{file}")), example)
    };
    for file in [
        "java/db/migration/V1__Inbox.java",
        "java/shop/Orders.java",
        "java/shop/Reservation.java",
        "java/shop/Shop.java",
        "resources/db/migration/V2__orders.sql",
    ] {
        let (shown, example) = read(file);
        assert_eq!(shown, example);
    }
    let (shown, example) = read("resources/application.properties");
    for line in shown.lines().filter(|it| !it.starts_with('#')) {
        assert!(example.lines().any(|it| it == line), "{line}");
    }
}

in_each_language!(follow);

/// A JVM that was started in the background ignores Ctrl-C.
#[test]
fn spring() {
    let _servers = share_servers();
    let world = &mut World::start(&CLUSTER, Example::Spring, 1);
    retries_in_order(world);
    leaves_records_to_its_successor(world, Signal::SIGTERM);
    world.start_instance();
    world.verify();
    dead_letters_bad_records(world);
    stops_gracefully(world);
}

fn follow(language: Language) {
    let _servers = share_servers();
    let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), Example::Guide(language), 0);
    world.orders = 100; // each partition gets several
    world.start_instance();
    idles_on_few_connections(world);
    retries_in_order(world);
    leaves_records_to_its_successor(world, Signal::SIGINT);
    catches_up_concurrently(world);
    dead_letters_bad_records(world);
    world.wait_for_log("has no id", 2);
    has_a_worker_for_each_context(world);
    stops_gracefully(world);
}

fn idles_on_few_connections(world: &mut World) {
    world.wait_for_group();
    world.topic.send(None, Some("tombstone"), None);
    world.settle();
    let connections: i64 = world.value(
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name ~ '^instance'",
    );
    assert!(connections <= 5, "{connections} connections");
}

/// `send` includes duplicates, and its first message needs the product 1.
fn retries_in_order(world: &mut World) {
    world.execute("DELETE FROM stock WHERE sku = 1");
    world.send(2 * world.orders);
    world.wait("all offsets", |it| it.topic.is_acknowledged().then_some(()));
    assert_eq!(stored(world), ["order-0/1", "order-0/2"]);
    world.execute(&format!("INSERT INTO stock VALUES (1, {STOCK})"));
    world.verify();
}

/// It stops during an outage. If it had acknowledged the records that it was repeating, they would be lost.
fn leaves_records_to_its_successor(world: &mut World, signal: Signal) {
    faults::while_read_only(world, |world| {
        world.wait_for_log("will be repeated", 1);
        world.instances[0].signal(signal);
        expect_clean_exit(world);
    });
}

/// The first poll of a backlog has several keys, whose handlers all reach a lock. Nothing is stored, so none is a worker's.
fn catches_up_concurrently(world: &mut World) {
    let mut holder = Session::new(&world.database);
    holder.run("BEGIN; LOCK reservation IN SHARE MODE");
    world.start_instance();
    let overlap = format!(
        "SELECT count(*) > 1 FROM pg_stat_activity WHERE {} = ANY (pg_blocking_pids(pid))",
        holder.pid()
    );
    world.wait("two handlers at once", |world| {
        assert_eq!(stored(world), [""; 0], "a handler has timed out alone");
        world.value::<bool>(&overlap).then_some(())
    });
    drop(holder);
    world.verify();
}

fn dead_letters_bad_records(world: &mut World) {
    let topic = &mut world.topic;
    topic.send(Some(b"ann"), Some("bad"), Some(r#"{"sku": "one"}"#));
    topic.send(Some(b"bob"), None, Some(r#"{"sku": 1}"#));
    topic.send(Some(b"bob"), None, Some(r#"{"sku": 1}"#));
    world.verify();
    let at_once =
        "SELECT count(*) FROM inbox.inbox_messages WHERE status = 'dead' AND attempts = 1";
    assert_eq!(world.value::<i64>(at_once), 3);
}

/// After failures, new messages wait behind stored ones. Fewer workers than the loop's 16 contexts might never catch up.
fn has_a_worker_for_each_context(world: &mut World) {
    let mut holder = Session::new(&world.database);
    holder.run("BEGIN; LOCK reservation IN SHARE MODE");
    world.execute(
        r#"SELECT inbox.inbox_put('orders', 'stored-' || n, 'context-' || n, payload_text => format('{"sku": %s}', n))
           FROM generate_series(1, 16) AS n"#,
    );
    let all = format!(
        "SELECT count(*) >= 16 FROM pg_stat_activity WHERE {} = ANY (pg_blocking_pids(pid))",
        holder.pid()
    );
    world.wait("16 workers at once", |it| {
        it.value::<bool>(&all).then_some(())
    });
    drop(holder);
    world.settle();
}

/// The signal comes while a worker's handler waits for a lock, with further messages behind it.
fn stops_gracefully(world: &mut World) {
    let leases = "SELECT count(*) FROM inbox.sequenced_message WHERE leased_until > now()";
    let mut holder = Session::new(&world.database);
    holder.run("BEGIN; LOCK reservation IN SHARE MODE");
    world.execute(
        r#"SELECT inbox.inbox_put('orders', 'last-' || n, 'eve', payload_text => '{"sku": 1}')
           FROM generate_series(1, 5) AS n"#,
    );
    world.wait_until_blocked_by(&holder);
    assert!(world.value::<i64>(leases) > 0);

    world.instances[0].signal(Signal::SIGTERM);
    world.wait("the stop to begin", |world| {
        let log = world.instances[0].log();
        (log.contains("stopping") || log.contains("Stopping beans")).then_some(())
    });
    drop(holder);
    expect_clean_exit(world);
    let finished = "SELECT count(*) FROM reservation WHERE message_id = 'last-1'";
    assert_eq!(world.value::<i64>(finished), 1);
    assert_eq!(world.value::<i64>(leases), 0);
}

/// A JVM reports the signal, also after an orderly shutdown.
fn expect_clean_exit(world: &mut World) {
    let code = match world.example {
        Example::Spring => 128 + Signal::SIGTERM as i32,
        _ => 0,
    };
    assert_eq!(world.instances[0].wait().code(), Some(code));
    world.instances.clear();
}

fn stored(world: &mut World) -> Vec<String> {
    world.value("SELECT ARRAY(SELECT idempotence_id FROM inbox.inbox_messages ORDER BY id)")
}
