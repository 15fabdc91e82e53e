//! Tests with large inboxes or many requests. They race against the console's own timeouts: for a statement,
//! an action and a free connection. Nothing else runs beside them.

use std::{cell::Cell, thread, time::Instant};

use inbox_test_support::{Database, wait_for};

use crate::{
    CRASH, Console, assert_cards, assert_says,
    browser::Browser,
    cluster, console_after,
    growth::{blocks, database},
    inspect, named, shop,
    trials::succeed,
};

#[test]
fn the_repair_takes_at_most_ten_clicks() {
    let database = named("bank");
    database.execute(&[CRASH, include_str!("outage.sql")].concat());
    database.execute("SELECT inbox_housekeeping()");
    let console = Console::new(&database, &[]);
    let expected = [
        "5,000 dead letters POST /charges/# failed with status code 503 payments · blocks 399 contexts with 1,197 waiting messages",
        "200 dead letters no mailbox for # mail",
        "1 gap account-7 is missing position 2 ledger · 4 waiting messages",
        "1 dead letter This message has crashed a process payments · blocks 1 context with 2 waiting messages",
    ];
    assert_cards(&console, &expected);

    let browser = Browser::new();
    let clicks = Cell::new(0);
    let click = |name: &str| {
        clicks.set(clicks.get() + 1);
        assert!(clicks.get() <= 10, "{name}");
        browser.click(name);
    };
    browser.open(&console.url("/"));
    click("Pause payments");
    browser.wait_for("payments has been paused");
    let poison: i64 =
        database.value("SELECT id FROM inbox_messages WHERE idempotence_id = 'charge-0'");
    for (scheme, width, height) in [("dark", 390, 1700), ("light", 1100, 910)] {
        browser.prefer(scheme);
        browser.resize(width, height);
        for (name, path) in [
            ("poison", &*format!("/messages/{poison}")),
            ("outage-dead-letters", "/messages?status=dead"),
            ("outage", "/"),
        ] {
            browser.open(&console.url(path));
            inspect(&browser, &format!("{name}-{scheme}"));
        }
    }

    click("Skip 1 This message has crashed a process");
    click("Skip 1 message");
    browser.wait_for("Skipped 1 message.");
    click("Retry 200 no mailbox for #");
    browser.wait_for("Retried 200 messages.");
    // Due messages that no worker fetches would get a card of their own after a minute.
    succeed(&database, "mail", 200);
    // On a slow machine, one request may not get through all of them.
    let dead = || database.value::<i64>("SELECT count(*) FROM inbox_dead_letters");
    while dead() > 0 {
        let number = "SELECT to_char(count(*), 'FM9,999') FROM inbox_dead_letters";
        let number: String = database.value(number);
        click(&format!(
            "Retry {number} POST /charges/# failed with status code 503"
        ));
        wait_for("the end of the retry", || {
            let text = browser.text();
            let is_old = text.contains(&format!("{number}\ndead letters"));
            (text.contains("Retried ") && !is_old).then_some(())
        });
    }
    click("Skip 1 gap for good ledger");
    browser.wait_for("This skips position 2.");
    click("Skip 1 gap for good");
    browser.wait_for("Skipped 1 gap.");
    succeed(&database, "ledger", 4);
    browser.open(&console.url("/"));
    browser.wait_for("Nothing is stuck.");
    let polled = || database.value::<i64>("SELECT count(*) FROM inbox_poll('payments', 5)");
    assert_eq!(polled(), 0);
    click("Resume payments");
    browser.wait_for("Resumed payments.");
    assert_eq!(polled(), 5);
    println!("{} clicks", clicks.get());

    let skipped = "SELECT array_agg(idempotence_id) FROM sequenced_message WHERE state = 'SKIPPED'";
    assert_eq!(database.value::<Vec<String>>(skipped), ["charge-0"]);
}

/// Lists and numbers need all stored messages, but nothing else. Shows the times with `--nocapture`.
#[test]
fn no_page_reads_whole_tables() {
    let database = Database::on(cluster());
    database.execute(include_str!("large.sql"));
    database.execute("SELECT pg_stat_reset()");
    let console = Console::new(&database, &[]);
    for path in [
        "/",
        "/contexts?search=order",
        "/contexts?search=nothing",
        "/contexts/77",
        "/messages",
        "/messages?status=dead",
        "/messages?status=waiting&name=order&search=order-77",
    ] {
        let start = Instant::now();
        let (status, page) = console.get(path);
        assert_eq!(status, 200, "{path}: {page}");
        println!("{path}: {} ms", start.elapsed().as_millis());
    }
    // A session reports what it has read when it ends.
    drop(console);
    let sessions = "SELECT count(*) FROM pg_stat_activity
        WHERE datname = current_database() AND pid <> pg_backend_pid()";
    wait_for("the statistics", || {
        (database.value::<i64>(sessions) == 0).then_some(())
    });
    let scans = "SELECT array_agg(relname::text) FROM pg_stat_user_tables
        WHERE seq_scan > 0 AND pg_relation_size(relid) > 1000000 AND relname <> 'sequenced_message'";
    assert_eq!(database.value::<Option<Vec<String>>>(scans), None);
}

#[test]
fn a_search_for_a_text_is_bounded_and_says_so() {
    let database = database();
    let add = |first: i64, last: i64| {
        database.execute(&format!(
            "WITH added AS (
                 INSERT INTO sequence_instance (name, context_id, retain_until)
                 SELECT 'order', 'order-' || n || '-a', 'infinity' FROM generate_series({first}, {last}) AS n
                 RETURNING id)
             INSERT INTO sequenced_message (message_type, idempotence_id, sequence_instance_id, state)
             SELECT 'order', 'event-' || id || '-a', CASE WHEN id % 10 = 1 THEN id END, 'FAILED' FROM added;
             ANALYZE sequence_instance, sequenced_message"
        ));
    };
    let get = |path: &str| Console::new(&database, &[]).get(path);
    let mistyped = ["/contexts?search=odrer-1".to_owned()];
    database.execute("SELECT inbox_declare_sequence('order', ordering => 'arrival')");
    add(1, 50_000);
    let (_, page) = get("/contexts?search=ORDER-1-A");
    assert!(
        page.contains("order-1-a") && !page.contains("Only the newest"),
        "{page}"
    );
    let at_the_limit = blocks(&database, &mistyped)[0];

    add(50_001, 75_000);
    let answer = get("/contexts?search=ORDER-1-A");
    assert!(
        !answer.1.contains("order-1-a") && !answer.1.contains("is stuck"),
        "{answer:?}"
    );
    for what in ["contexts", "stored messages"] {
        assert_says(
            answer.clone(),
            &format!("Only the newest 50,000 {what} were searched"),
        );
    }
    assert_says(get("/contexts?search=ORDER-25001-A"), "order-25001-a");
    assert_eq!(get("/contexts?search=order-1-a").0, 303);
    let beyond = blocks(&database, &mistyped)[0];
    assert!(beyond < at_the_limit * 11 / 10, "{at_the_limit}, {beyond}");
}

#[test]
fn too_many_failures_are_not_grouped_by_error() {
    let (_database, console) = console_after(
        "INSERT INTO sequenced_message (message_type, idempotence_id, state, attempts, last_error, payload)
         SELECT 'mail', n, 'FAILED', 1, CASE n WHEN 0 THEN 'bounced' ELSE 'timeout' END, ''
         FROM generate_series(0, 100000) AS n;
         ANALYZE sequenced_message",
    );
    let (_, page) = console.get("/");
    assert!(
        page.contains("too many to group") && page.contains(">Retry 100,001<"),
        "{page}"
    );
}

#[test]
fn many_page_views_share_a_few_connections() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let sessions = "SELECT sessions FROM pg_stat_database WHERE datname = current_database()";
    let before: i64 = database.value(sessions);
    // 50 at a time: on a busy machine, the last of 200 simultaneous views would time out waiting for a connection.
    thread::scope(|scope| {
        for _ in 0..50 {
            scope.spawn(|| {
                for _ in 0..4 {
                    let (status, page) = console.get("/");
                    assert_eq!(status, 200, "{page}");
                }
            });
        }
    });
    // A server counts a session when its first transaction ends.
    let opened = database.value::<i64>(sessions) - before;
    assert!(opened < 20, "{opened} sessions");
}
