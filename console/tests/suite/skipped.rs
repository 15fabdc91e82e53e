//! A skipped message keeps its evidence, and the question says what else then runs.

use inbox_test_support::Database;

use crate::{
    Console, assert_says,
    browser::Browser,
    buttons::{ORDERINGS, stuck_orders},
    cluster, inspect_both, visible,
    workers::with_workers,
};

#[test]
fn an_operator_skips_an_order_with_a_reason_and_reads_it_later() {
    const REASON: &str = "Fraud, see <b>ticket</b> 77";
    let (database, _) = stuck_orders(2);
    let console = Console::new(&database, &["--show-payloads"]);
    let browser = Browser::new();
    let effects = with_workers(&database, &ORDERINGS, || {
        browser.open(&console.url("/contexts?search=conditions-order"));
        browser.click("Skip paid conditions-paid");
        browser.wait_for("2 waiting messages will then run:\n\nshipped conditions-shipped-1");
        browser.run("document.querySelector('[name=reason]').focus()");
        browser.press(&format!("{REASON}\u{e007}"));
        inspect_both(&browser, "question");
        browser.click("Skip them too");
        browser.wait_for("This releases no waiting message.");
        browser.click("Skip 3 messages");
        browser.wait_for("Skipped 3 messages.");

        browser.open(&console.url("/contexts?search=arrival-order"));
        browser.click("Skip arrival arrival-paid");
        browser.click("Skip and delete 1 message");
        browser.wait_for("Skipped 1 message.");
    });
    assert_eq!(effects, ["arrival-shipped-1", "arrival-shipped-2"]);
    let kept = "SELECT count(*) FROM inbox_skipped_messages WHERE payload_size > 0 AND name = 'conditions'";
    assert_eq!(database.value::<i64>(kept), 3);
    let deleted = "SELECT array_agg(idempotence_id) FROM sequenced_message WHERE payload IS NULL";
    assert_eq!(database.value::<Vec<String>>(deleted), ["arrival-paid"]);

    browser.open(&console.url("/messages"));
    browser.click("Skipped 4");
    browser.wait_for(&format!("by postgres: {REASON}"));
    inspect_both(&browser, "skipped");
    browser.click("paid conditions-paid");
    browser.wait_for(&format!("Reason: {REASON}"));
    browser.run("document.querySelector('summary').click()");
    for text in [
        "skipped by postgres on ",
        "Its payload is kept.",
        r#"{"amount": 99}"#,
        "card refused",
    ] {
        browser.wait_for(text);
    }
    inspect_both(&browser, "skipped-message");
    assert_says(
        console.get("/messages?status=skipped&search=fraud"),
        "Skipped 3",
    );
    assert_says(console.get("/contexts?search=fraud"), "Skipped messages");
}

#[test]
fn only_a_role_that_may_read_payloads_sees_the_evidence() {
    let (database, _) = stuck_orders(0);
    let console = Console::new(&database, &["--user-header=X-User"]);
    let host = &console.host;
    let head = format!(
        "POST /messages HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\nX-User: alice\r\n\
         Content-Type: application/x-www-form-urlencoded"
    );
    let answer = crate::request(host, &head, "skip=all&confirmed=yes&reason=fraud").unwrap();
    assert_says(answer, "Skipped 3 messages.");
    database.execute("CREATE ROLE auditor LOGIN; SELECT inbox_grant('auditor', 'monitor')");
    let monitor = database.dsn().replace("user=postgres", "user=auditor");
    for (dsn, option, expected) in [
        (database.dsn(), "--show-payloads", [true, true, true, true]),
        (database.dsn(), "--read-only", [false, true, true, true]),
        (&monitor, "--show-payloads", [false; 4]),
    ] {
        let console = Console::connect(dsn, &[option]);
        for path in ["/messages?status=skipped", "/messages/2", "/contexts/1"] {
            let (status, page) = console.get(path);
            assert!(
                status == 200 && visible(&page).contains("↷ skipped"),
                "{page}"
            );
            let shown = ["amount", "alice", "fraud", "card refused"].map(|it| page.contains(it));
            assert_eq!(shown, expected, "{dsn} {option} {path}");
        }
    }
}

/// Checks what the question says about skipping the message `x`, and then that exactly those messages run.
fn assert_released(set_up: &str, will_run: &[&str], run_later: &[&str]) {
    let database = Database::on(cluster());
    database.execute(set_up);
    let console = Console::new(&database, &[]);
    let (_, question) = console.post("/messages?search=x", "skip=all");
    let (_, consequences) = question
        .split_once("class=\"consequences")
        .unwrap_or_default();
    let (now, later) = consequences
        .split_once("will run later")
        .unwrap_or((consequences, ""));
    let named = |html: &str| -> Vec<String> {
        let items = html.split("<li>").skip(1);
        items
            .map(|it| visible(it).split(' ').nth(1).unwrap().to_owned())
            .collect()
    };
    assert_eq!([named(now), named(later)], [will_run, run_later]);
    console.post("/messages?search=x", "skip=all&confirmed=yes");
    assert_eq!(with_workers(&database, &["s"], || {}), will_run);
}

#[test]
fn the_question_knows_gaps_and_other_failures() {
    assert_released(
        r#"SELECT inbox_declare_sequence('s', ordering => 'position');
           SELECT inbox_record_failure('s', 'x', 'k', '', "position" => 1, max_attempts => 1);
           SELECT inbox_put('s', 'm' || n, 'k', '', "position" => n) FROM unnest('{2,3,4,5,7}'::bigint[]) AS n;
           SELECT inbox_skip(id) FROM inbox_messages WHERE position = 3;
           SELECT inbox_force(id) FROM inbox_messages WHERE position = 4; SELECT inbox_next(1)"#,
        &["m2", "m5"],
        &["m7"],
    );
    assert_released(
        "SELECT inbox_declare_sequence('s', ordering => 'arrival');
         SELECT inbox_record_failure('s', 'x', 'k', '', max_attempts => 1);
         SELECT inbox_put('s', 'm' || n, 'k', '') FROM generate_series(1, 3) AS n;
         SELECT inbox_fail_message(id) FROM inbox_messages WHERE idempotence_id = 'm2'",
        &["m1"],
        &["m3"],
    );
}

#[test]
fn the_question_follows_the_conditions() {
    assert_released(
        r#"SELECT inbox_declare_sequence('s', messages => '[{"type": "paid", "keepOrder": true}, {"type": "packed"},
               {"type": "thanked", "releaseCondition": {"predecessor": "billed"}},
               {"type": "billed", "releaseCondition": {"or": [{"predecessor": "paid"}, {"predecessor": "packed"}]}},
               {"type": "shipped", "releaseCondition": {"and": [{"predecessor": "paid"}, {"predecessor": "packed"}]}},
               {"type": "weighed", "releaseCondition": {"predecessor": "packed"}}]');
           SELECT inbox_record_failure('s', 'x', 'k', '', type => 'paid', max_attempts => 1);
           SELECT inbox_put('s', id, 'k', '', type)
           FROM unnest('{m3,m2,m4,m5,m1}'::text[], '{thanked,billed,shipped,weighed,paid}'::text[]) AS m (id, type)"#,
        &["m1", "m2", "m3"],
        &["m4"],
    );
}
