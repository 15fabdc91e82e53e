//! “Retry 10 first”: its messages stay with their cause, and each page says how the trial went.

use inbox_test_support::{Database, inbox::Session};
use serde_json::{Value, json};

use crate::{
    CRASH, Console, assert_cards, browser::Browser, cards, cluster, console_after, inspect_both,
    visible,
};

/// What the buttons on the card of the timeouts act on.
const TIMEOUTS: &str = "/?status=dead&name=payments&error=timeout+after+%23+ms";

/// 50 payments have timed out. 20 mails have bounced, so their card would come before one with ten messages.
const OUTAGE: &str = "
    SELECT inbox_declare_sequence('payments', ordering => 'arrival');
    SELECT inbox_record_failure('payments', n::text, 'c' || n, '', format('timeout after %s ms', n), max_attempts => 1)
    FROM generate_series(1, 50) AS n;
    SELECT inbox_record_failure('mail', n::text, payload_text => '', error => 'bounced', max_attempts => 1)
    FROM generate_series(1, 20) AS n;";

fn outage() -> (Database, Console) {
    let database = Database::on(cluster());
    database.execute(OUTAGE);
    let console = Console::new(&database, &[]);
    (database, console)
}

/// A worker polls this many messages, and processes them.
pub fn succeed(database: &Database, consumer: &str, number: i32) {
    let sql = "SELECT inbox_take($1, id, context), inbox_done() FROM inbox_poll($1, $2)";
    let rows = Session::new(database).query(sql, &[&consumer, &number]);
    assert_eq!(rows.unwrap().len(), number as usize);
}

/// A worker polls this many messages, and its handler fails.
fn fail(database: &Database, consumer: &str, number: i32, error: &str, max_attempts: i32) {
    let sql = "SELECT inbox_record_failure($1, id, context, error => $3, max_attempts => $4, backoff => '1 hour')
        FROM inbox_poll($1, $2)";
    let rows = Session::new(database).query(sql, &[&consumer, &number, &error, &max_attempts]);
    assert_eq!(rows.unwrap().len(), number as usize);
}

/// Returns what a page says about trials, without their times.
fn reports(console: &Console, path: &str) -> Vec<String> {
    let (status, page) = console.get(path);
    assert_eq!(status, 200, "{page}");
    let report = |html: &str| {
        let (_, html) = html.split_once(" ago:").unwrap();
        let html = html.split("</p>").next().unwrap();
        visible(&html.replace("<bdi>", "").replace("</bdi>", ""))
    };
    page.split("class=\"trial ").skip(1).map(report).collect()
}

/// Returns the buttons of the first card that look inviting.
fn inviting(browser: &Browser) -> Value {
    browser.run("return [...document.querySelectorAll('.causes li:first-child .safe')].map(it => it.innerText)")
}

#[test]
fn ten_that_fail_again_stay_with_their_cause_until_it_is_fixed() {
    let (database, console) = outage();
    let browser = Browser::new();
    let look = |name: &str| inspect_both(&browser, &format!("trial-{name}"));
    browser.open(&console.url("/"));
    assert_eq!(inviting(&browser), json!(["Retry 10 first"]));
    browser.click("Retry 10 first timeout after # ms");
    browser.wait_for("all 10 not run yet. Wait for the result.");
    assert_eq!(inviting(&browser), json!([]));
    look("running");

    fail(&database, "payments", 10, "timeout after 900 ms", 10);
    browser.open(&console.url("/"));
    browser.wait_for(
        "all 10 failed again with the same error (to be retried). Fix the cause before you retry the rest.",
    );
    assert_cards(
        &console,
        &["40 dead letters timeout", "20 dead letters bounced"],
    );
    assert_eq!(inviting(&browser), json!([]));
    look("failed");

    browser.click("all 10 failed again");
    browser.click("Retry 10");
    browser.wait_for("Retried 10 messages.");
    succeed(&database, "payments", 10);
    browser.open(&console.url("/"));
    browser.wait_for("all 10 took effect. Retry the rest.");
    assert_eq!(inviting(&browser), json!(["Retry 40"]));
    look("passed");

    // The success says nothing about a later failure.
    browser.click("Retry 40 timeout after # ms");
    browser.wait_for("Retried 40 messages.");
    fail(&database, "payments", 40, "timeout after 900 ms", 1);
    assert_eq!(reports(&console, "/"), [""; 0]);
}

#[test]
fn each_outcome_is_counted_and_an_error_is_only_text() {
    let (database, _) = outage();
    // A headline would end before the markup.
    let console = Console::new(&database, &["--show-payloads"]);
    console.post(TIMEOUTS, "retry=first");
    succeed(&database, "payments", 3);
    assert_eq!(
        reports(&console, "/"),
        ["3 took effect; 7 not run yet. Wait for the result."]
    );
    fail(&database, "payments", 2, "timeout after 7 ms", 1);
    fail(&database, "payments", 3, "<img src=x> declined", 10);
    database.execute("SELECT inbox_skip(min(id)) FROM inbox_messages WHERE status = 'ready'");
    assert_eq!(
        reports(&console, "/"),
        [
            "3 took effect; 2 failed again with the same error (dead-lettered); \
          3 failed again with another error, “&lt;img src=x&gt; declined” (to be retried); \
          1 not run yet; 1 skipped. Expect some of the rest to fail again."
        ]
    );
    // One message of the trial has not run. In a slow test, it would get a card after a minute.
    database.execute(
        "UPDATE sequenced_message SET state_changed_at = now() + interval '1 day' WHERE state = 'READY'",
    );
    assert_cards(
        &console,
        &["42 dead letters timeout", "20 dead letters bounced"],
    );

    let browser = Browser::new();
    for (name, path) in [("list", "/messages?status=dead"), ("mixed", "/")] {
        browser.open(&console.url(path));
        inspect_both(&browser, &format!("trial-{name}"));
    }
    browser.click("3 failed again");
    browser.wait_for("Error: <img src=x> declined");
    browser.wait_for("Retry 3");
}

#[test]
fn a_success_recommends_nothing_after_a_newer_failure() {
    let (database, console) = outage();
    console.post(TIMEOUTS, "retry=first");
    succeed(&database, "payments", 10);
    database.execute("SELECT inbox_retry(id) FROM inbox_dead_letters WHERE idempotence_id = '50'");
    fail(&database, "payments", 1, "timeout after 900 ms", 1);
    let list = TIMEOUTS.replace("/?", "/messages?");
    for path in ["/", "/messages?status=dead", &list] {
        assert_eq!(
            reports(&console, path),
            ["all 10 took effect. Others have failed since. Start another trial."],
            "{path}"
        );
    }
}

#[test]
fn a_card_with_other_messages_stays_and_follows_its_cause() {
    let (database, console) = outage();
    database.execute(
        "SELECT inbox_record_failure('payments', 'new', 'new', '', 'timeout after 1 ms', backoff => '1 hour')",
    );
    console.post(TIMEOUTS, "retry=first");
    fail(&database, "payments", 10, "timeout after 900 ms", 10);
    let expected = [
        "40 dead letters timeout",
        "11 to be retried timeout",
        "20 dead letters bounced",
    ];
    assert_cards(&console, &expected);
    assert_eq!(reports(&console, "/").len(), 1);
    // Only the bounced mails invite a retry.
    assert_eq!(console.get("/").1.matches("class=\"safe\"").count(), 1);
    // This order needs no memory of the trial.
    assert_cards(&Console::new(&database, &[]), &expected);
}

#[test]
fn a_trial_hides_neither_a_crash_nor_its_own_card() {
    let (database, console) = outage();
    console.post(TIMEOUTS, "retry=first");
    fail(&database, "payments", 9, "timeout after 900 ms", 1);
    database.execute(&format!(
        "{CRASH} CALL pg_temp.crash('payments');
         SELECT inbox_skip(id) FROM inbox_messages WHERE name = 'payments' AND forgiven_attempts = 0;
         -- Without the trial, the nine would be folded into one card with these.
         SELECT inbox_record_failure('payments', word, word, '', word, max_attempts => 1)
         FROM unnest('{{a,b,c,d}}'::text[]) AS word"
    ));
    assert_cards(
        &console,
        &[
            "20 dead letters bounced",
            "9 dead letters timeout after 900 ms",
            "4 dead letters 4 different errors",
            "1 dead letter This message has crashed a process",
        ],
    );
    assert!(cards(&console)[1].contains("9 failed again with the same error (dead-lettered)"));
}

#[test]
fn a_plain_message_is_followed_through_a_pause_and_into_a_new_record() {
    let (database, console) = outage();
    database.execute("SELECT inbox_pause('mail')");
    console.post(
        "/messages?status=dead&type=mail&error=bounced",
        "retry=first",
    );
    assert_eq!(
        reports(&console, "/"),
        ["all 10 not run yet. Resume the consumer to get a result."]
    );
    database.execute(
        "SELECT inbox_resume('mail');
         SELECT inbox_claim('mail', n::text), inbox_fail('mail', n::text, error => 'bounced', payload => '')
         FROM generate_series(1, 10) AS n",
    );
    assert_eq!(
        reports(&console, "/"),
        [
            "all 10 failed again with the same error (dead-lettered). Fix the cause before you retry the rest."
        ]
    );

    // A newer trial replaces it.
    console.post(
        "/?status=dead&kind=consumer&name=mail&error=bounced",
        "retry=first",
    );
    succeed(&database, "mail", 10);
    assert_eq!(
        reports(&console, "/"),
        ["all 10 took effect. Retry the rest."]
    );
}

#[test]
fn a_trial_speaks_only_for_its_cause_and_its_list() {
    let (_database, console) = console_after(
        "SELECT inbox_declare_sequence('mail', ordering => 'arrival', on_failure => 'skip');
         SELECT inbox_record_failure('mail', n::text, 'c', '', CASE WHEN n <= 30 THEN 'timeout' ELSE 'bounced' END,
             max_attempts => 1)
         FROM generate_series(1, 50) AS n;
         SELECT inbox_record_failure('sms', '1', payload_text => '', error => 'timeout', max_attempts => 1)",
    );
    let paths = [
        "/",
        "/messages?status=dead",
        "/messages?status=dead&name=mail&error=timeout",
        "/messages?status=dead&error=bounced",
        "/contexts/1",
    ];
    let shown = || paths.map(|path| reports(&console, path).len());
    console.post("/?status=dead&name=mail&error=timeout", "retry=first");
    assert_eq!(shown(), [1, 1, 1, 0, 0]);
    console.post("/contexts/1", "retry=first");
    assert_eq!(shown(), [1, 1, 1, 0, 1]);
    console.post("/messages?status=dead", "retry=first");
    assert!(reports(&console, paths[1]).len() == 1 && reports(&console, "/").is_empty());
}

#[test]
fn a_message_that_was_not_retried_is_not_in_the_trial() {
    let (database, console) = outage();
    database.execute(
        "SELECT inbox_declare_sequence('ledger', ordering => 'position');
         SELECT inbox_put('ledger', n::text, 'a', '', \"position\" => n) FROM generate_series(2, 13) AS n;
         SELECT inbox_close(inbox_sequence('ledger', 'a'))",
    );
    let (_, page) = console.post("/messages?status=dead&name=ledger", "retry=first");
    assert!(page.contains("10 messages could not be retried."), "{page}");
    assert_eq!(reports(&console, "/"), [""; 0]);
}

#[test]
fn the_result_appears_while_the_page_is_in_use() {
    let (database, console) = outage();
    console.post(TIMEOUTS, "retry=first");
    let browser = Browser::new();
    browser.open(&console.url("/"));
    browser.tab_to("Retry 20 bounced");
    succeed(&database, "payments", 10);
    browser.wait_for("all 10 took effect.");
    let focus = browser.run("return document.activeElement.ariaLabel");
    assert_eq!(focus, "Retry 20 bounced");
}
