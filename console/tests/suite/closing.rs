//! Closing a context and skipping a gap cannot be undone, so each does what its question has said.

use std::{fs, thread};

use inbox_test_support::{Database, inbox::Session, wait_for};
use serde_json::{Value, json};

use crate::{
    Console, assert_says, browser::Browser, buttons::stuck_orders, cluster, field, inspect_both,
    workers::with_workers,
};

const DEAD: &str = "SELECT count(*) FROM inbox_dead_letters";
const STATE: &str = "SELECT state::text FROM sequence_instance";

/// Returns a statement that stores entries of the account.
fn put(positions: &str) -> String {
    format!(
        r#"SELECT inbox_put('account', 'e' || n, 'a', '', 'entry', "position" => n) FROM generate_series({positions}) AS n"#
    )
}

/// A context that can end, whose positions 3 and 4 wait for 1 and 2.
fn account() -> Database {
    let database = Database::on(cluster());
    database.execute(
        r#"SELECT inbox_declare_sequence('account', ordering => 'position',
               messages => '[{"type": "entry"}, {"type": "end", "final": true}]')"#,
    );
    database.execute(&put("3, 4"));
    database
}

/// Also returns a function that reads the last line of its log.
fn logging(database: &Database) -> (Console, impl Fn() -> Value) {
    let log = tempfile::NamedTempFile::new().unwrap();
    let console = Console::start(Console::command(database.dsn()).stderr(log.reopen().unwrap()));
    (console, move || {
        let lines = fs::read_to_string(log.path()).unwrap();
        serde_json::from_str(lines.lines().last().unwrap()).unwrap()
    })
}

/// Opens the question, lets something happen, and confirms.
fn close_after(console: &Console, change: impl FnOnce()) -> Browser {
    let browser = Browser::new();
    browser.open(&console.url("/contexts/1"));
    browser.click("Close and dead-letter 2 messages");
    browser.wait_for(": 2 waiting");
    change();
    browser.click("Close 1 context for good");
    browser
}

#[test]
fn more_waiting_messages_need_a_new_question() {
    let database = account();
    let (console, last_line) = logging(&database);
    let browser = close_after(&console, || database.execute(&put("5, 44")));
    browser.wait_for("This dead-letters 42 waiting messages.");
    assert_eq!(database.value::<i64>(DEAD), 0);
    inspect_both(&browser, "close");
    browser.click("Close 1 context for good");
    let result = "Closed 1 context, and dead-lettered 42 messages.";
    browser.wait_for(result);
    assert_eq!(database.value::<i64>(DEAD), 42);
    assert_eq!(last_line()["result"], result);
}

#[test]
fn the_missing_position_needs_a_new_question() {
    let database = account();
    let console = Console::new(&database, &[]);
    let browser = close_after(&console, || database.execute(&put("1, 1")));
    browser.wait_for("Nothing was closed, because the context has changed.");
    assert_eq!(database.value::<String>(STATE), "OPEN");
    browser.wait_for("It waits for position 1, which is ready");
}

/// While a handler has the context, a put does not wait for the inbox's lock of it.
#[test]
fn a_message_that_is_being_stored_is_not_dead_lettered_unseen() {
    let database = account();
    let console = Console::new(&database, &[]);
    let (_, question) = console.post("/contexts/1", "close=1");
    let answer = format!(
        "close=selected&confirmed=yes&targets={}",
        field(&question, "targets")
    );
    let [mut handler, mut producer] = [(); 2].map(|()| Session::new(&database));
    handler.run("BEGIN; UPDATE sequence_instance SET state = state");
    producer.run(&format!("BEGIN; {}", put("5, 5")));
    handler.rollback();
    thread::scope(|scope| {
        let page = scope.spawn(|| console.post("/contexts/1", &answer));
        let waits = "SELECT count(*) > 0 FROM pg_stat_activity
            WHERE wait_event_type = 'Lock' AND datname = current_database()";
        wait_for("the console", || {
            (page.is_finished() || database.value(waits)).then_some(())
        });
        producer.commit();
        assert_says(
            page.join().unwrap(),
            "This dead-letters 3 waiting messages.",
        );
    });
    assert_eq!(database.value::<i64>(DEAD), 0);
}

#[test]
fn only_a_context_that_ends_can_be_closed() {
    let (database, console) = stuck_orders(1);
    database.execute("SELECT inbox_retry(id), inbox_skip(id) FROM inbox_dead_letters WHERE sequence_name = 'arrival'");
    let browser = Browser::new();
    for ordering in ["arrival", "position"] {
        browser.open(&console.url(&format!("/contexts?search={ordering}-order")));
        let page = browser.text();
        assert!(page.contains(", open") && !page.contains("Close"), "{page}");
        let id: i64 = database.value(&format!(
            "SELECT inbox_sequence('{ordering}', '{ordering}-order')"
        ));
        for form in [format!("close={id}"), format!("close={id}&confirmed=yes")] {
            assert_says(
                console.post("/messages", &form),
                "of this sequence never end",
            );
        }
    }

    browser.open(&console.url("/contexts?search=conditions-order"));
    browser.click("Close and dead-letter 1 message");
    browser.wait_for("A later message still runs if no predecessor is missing or has failed, and otherwise becomes a dead letter.");
    browser.click("Close 1 context for good");
    browser.wait_for("dead-lettered 1 message.");
    let later = |id: &str, label: &str| {
        database.execute(&format!(
            "SELECT inbox_put('conditions', '{id}', 'conditions-order', '', '{label}')"
        ));
        with_workers(&database, &["conditions"], || {})
    };
    assert_eq!(later("early", "shipped"), [""; 0]);
    later("payment", "paid");
    assert_eq!(later("in order", "shipped"), ["in order", "payment"]);
    let early = "SELECT status FROM inbox_messages WHERE idempotence_id = 'early'";
    assert_eq!(database.value::<String>(early), "dead");
}

#[test]
fn a_gap_names_the_message_that_will_run_and_logs_its_positions() {
    let database = account();
    let (console, last_line) = logging(&database);
    let skip = "skip_gap=1/OPEN/1";
    let skip_message = |id: &str| {
        database.execute(&format!(
            "SELECT inbox_skip(id) FROM inbox_messages WHERE idempotence_id = '{id}'"
        ));
    };
    skip_message("e3");
    assert_says(
        console.post("/contexts/1", skip),
        "entry e4 , at position 4, will then run.",
    );
    database.execute(&put("6, 6"));
    skip_message("e4");
    assert_says(
        console.post("/contexts/1", skip),
        "Position 5 is missing too, so no message runs yet.",
    );
    assert_says(
        console.post("/contexts/1", &format!("{skip}&confirmed=yes")),
        "Skipped 1 gap.",
    );
    let gap =
        json!({"sequence": "account", "context": "a", "first_position": 1, "last_position": 2});
    assert_eq!(last_line()["gaps"], json!([gap]));
}
