//! The cards of the overview: how errors are grouped, what comes first, and what is offered.

use inbox_test_support::{Database, inbox::Session};
use serde_json::json;

use crate::{
    CRASH, Console, assert_cards, assert_says, browser::Browser, cards, cluster, console_after,
    visible,
};

/// Checks that these errors fall into these groups, and that each button acts on exactly one of them.
fn assert_groups(groups: &[&[&str]]) {
    let database = Database::on(cluster());
    let mut session = Session::new(&database);
    for error in groups.concat() {
        let fail = "SELECT inbox_record_failure('mail', md5($1), payload_text => '', error => $1, max_attempts => 1)";
        session.query(fail, &[&error]).unwrap();
    }
    let console = Console::new(&database, &["--show-payloads"]);
    let (_, page) = console.get("/messages?status=dead");
    let forms = page.split("action=\".").skip(1);
    let forms = forms.map(|it| it.split('"').next().unwrap().replace("&amp;", "&"));
    let forms: Vec<_> = forms.filter(|it| it.contains("error=")).collect();
    assert_eq!(forms.len(), groups.len(), "{forms:#?}");
    let mut left = groups.to_vec();
    for form in forms {
        console.post(&form, "skip=all&confirmed=yes");
        let dead = "SELECT ARRAY(SELECT last_error FROM inbox_dead_letters)";
        let dead: Vec<String> = database.value(dead);
        let before = left.len();
        left.retain(|group| group.iter().any(|it| dead.iter().any(|error| error == it)));
        assert_eq!(left.len(), before - 1, "{form}");
        assert_eq!(left.concat().len(), dead.len(), "{form}");
    }
}

#[test]
fn errors_are_grouped_by_their_status_code_but_not_by_ids() {
    assert_groups(&[
        &["order 7: status code 503", "order 455: status code 503"],
        &["order 8: status code 422"],
        &["order 8: status code 4221", "order 9: status code a-1"],
        &[
            "503 Service Unavailable: /o/1",
            "503 Service Unavailable: /o/2",
        ],
        &["504 Service Unavailable: /o/1"],
        &["HTTP/1.1 429", "HTTP/1.0 429"],
        &["HTTP/1.1 500"],
        &["{\"status\": 409}"],
        &["{\"status\": 410}"],
        &["failed (SQLSTATE 23505)"],
        &["failed (SQLSTATE 40P01)"],
        &["no_user_404_x after 12 ms", "no_user_9f-3a_x after 503 ms"],
        &["boom", "\n boom\n at line 1"],
        &["", "\n"],
    ]);
}

#[test]
fn a_status_code_counts_in_brackets_and_in_quotes() {
    assert_groups(&[
        &[
            "[503] during [GET] to [/o/1]",
            "[503] during [GET] to [/o/2]",
        ],
        &["[422] during [GET] to [/o/1]"],
        &["charge 1 refused (503)", "charge 455 refused (503)"],
        &["charge 1 refused (422)"],
        &["charge failed: 503"],
        &["charge failed: 422"],
        &["GET /o/1 -> 503"],
        &["GET /o/1 -> 422"],
        &[
            "upstream said '503 Busy' for url 'https://a/x'",
            "upstream said '503 Busy' for url 'https://a/y'",
        ],
        &["upstream said '504 Busy' for url 'https://a/x'"],
        &[r#"{"status":"503"}"#],
        &[r#"{"status":"422"}"#],
        &["item [7] of [1503]", "item [8] of [1422]"],
    ]);
}

#[test]
fn quoted_values_and_addresses_do_not_split_a_group() {
    let long = |name: &str| format!("no user '{name}' {}", "in this directory ".repeat(30));
    let endless = |word: &str| format!("cannot parse \"{}\"", word.repeat(200));
    assert_groups(&[
        &[
            "no mailbox 'ann@example.com'",
            "no mailbox 'Bo O'Neil'",
            "no mailbox \"a_b\"",
            "no mailbox `c`",
        ],
        &[
            "bounced: ann.lee+x@example.com.",
            "bounced: bo_b@mail.example.org.",
        ],
        &[
            "Key (email)=(a@example.com) exists",
            "Key (email)=(b@example.org) exists",
        ],
        &[
            "can't find 'ann', won't retry",
            "can't find 'bob', won't retry",
        ],
        &["can't bill 'ann', won't retry"],
        &["billing refused. Detail: card expired"],
        &["billing refused. Detail: currency unknown"],
        &[
            r#"Post "https://a/x": refused"#,
            r#"Post "https://a/y": refused"#,
        ],
        &[r#"Post "https://a/x": timeout"#],
        &["no user “ann”", "no user “bob”", "no user ‘cy’"],
        &[&long("ann"), &long("a much longer name")],
        &[&endless("ab"), &endless("cd")],
        // These quotes hold the error itself.
        &["ValueError('card refused')"],
        &["ValueError('timeout')"],
        &["\"card refused\""],
        &["\"timeout\""],
        &[
            r#"{"code":"declined","user":"ann"}"#,
            r#"{"code":"declined","user":"bob"}"#,
        ],
        &[r#"{"code":"expired","user":"ann"}"#],
        &[r#"{"code":"expired","card":"ann"}"#],
    ]);
}

#[test]
fn a_group_without_a_frequent_text_shows_a_real_error() {
    let database = Database::on(cluster());
    database.execute(
        "SELECT inbox_record_failure('mail', key, NULL, '', format('no user %L', key), max_attempts => 1)
         FROM unnest('{ann,bob,cy,di}'::text[]) AS key",
    );
    let console = Console::new(&database, &["--show-payloads"]);
    for path in ["/", "/messages?status=dead"] {
        assert_says(console.get(path), "no user #");
        assert_says(console.get(path), "For example: no user 'ann'");
    }
}

#[test]
fn the_overview_warns_while_housekeeping_does_not_run() {
    let database = Database::on(cluster());
    let console = Console::new(&database, &[]);
    assert_says(console.get("/"), "Housekeeping has never run.");
    database.execute("SELECT inbox_housekeeping()");
    assert!(!console.get("/").1.contains("Housekeeping"));
    database.execute("UPDATE inbox_housekeeping_status SET ran_at = ran_at - interval '3 hours'");
    assert_says(console.get("/"), "Housekeeping last ran 3 h ago.");
}

#[test]
fn cards_are_sorted_by_what_they_hold_up_and_small_groups_fold() {
    let (_database, console) = console_after(
        r#"SELECT inbox_declare_sequence('customer', ordering => 'arrival'),
               inbox_declare_sequence('audit', ordering => 'arrival', on_failure => 'skip'),
               inbox_declare_sequence('ledger', ordering => 'position');
           SELECT inbox_record_failure(name, 'first', 'c', '', name || ' refused', max_attempts => 1),
               inbox_put(name, 'second', 'c', '')
           FROM unnest('{customer,audit}'::text[]) AS name;
           SELECT inbox_postpone('customer', 'later', 'p', '', delay => '1 hour');
           SELECT inbox_put('customer', 'behind ' || n, 'p', '') FROM generate_series(1, 70) AS n;
           SELECT inbox_record_failure('customer', n::text, n::text, '', repeat('x', n / 2), max_attempts => 1)
           FROM generate_series(2, 61) AS n;
           SELECT inbox_record_failure('customer', 'slow ' || n, 'slow ' || n, '', 'timeout', max_attempts => 1)
           FROM generate_series(1, 10) AS n;
           SELECT inbox_put('ledger', n::text, 'a', '', "position" => n) FROM generate_series(2, 66) AS n;
           SELECT inbox_put('ledger', 'b' || n, 'b', '', "position" => n) FROM generate_series(1, 80) AS n;
           -- Only the ledger has been due for long, however slow this test is.
           UPDATE sequenced_message SET state_changed_at = now() + interval '1 hour' * CASE message_type WHEN 'ledger' THEN -1 ELSE 1 END
           WHERE state = 'READY'"#,
    );
    assert_cards(
        &console,
        &[
            "1 not fetched No worker polls, or the workers are behind ledger · 79 more messages behind them",
            "1 to be retried postponed customer · blocks 1 context with 70 waiting messages",
            "1 gap a is missing position 1 ledger · 65 waiting messages",
            "60 dead letters 30 different errors customer Last",
            "10 dead letters timeout customer",
            "1 dead letter customer refused customer · blocks 1 context with 1 waiting message",
            "1 dead letter audit refused audit First failure",
        ],
    );
}

#[test]
fn a_card_blocks_only_the_contexts_that_wait_for_its_messages() {
    let database = Database::on(cluster());
    database.execute(
        r#"SELECT inbox_declare_sequence('ledger', ordering => 'position'),
               inbox_declare_sequence('order', messages => '[{"type": "packed"}, {"type": "paid"}, {"type": "credit"},
                   {"type": "rated", "optional": true}, {"type": "labelled", "releaseCondition": {"predecessor": "packed"}},
                   {"type": "shipped", "releaseCondition": {"and": [{"predecessor": "packed"},
                       {"or": [{"predecessor": "paid"}, {"predecessor": "credit"}]}]}}]');
           -- Position 3 was forced past the gap.
           SELECT inbox_put('ledger', n::text, 'a', '', "position" => n) FROM generate_series(2, 4) AS n;
           SELECT inbox_force(id), inbox_fail_message(id, 'forced') FROM inbox_messages WHERE position = 3;
           SELECT inbox_take('order', 'credit', 'credited', '', 'credit'), inbox_done();
           SELECT inbox_record_failure('order', context, context, '', context, failed, max_attempts => 1),
               inbox_put('order', context, context, '', waiting)
           FROM (VALUES ('unrelated', 'rated', 'labelled'), ('credited', 'paid', 'shipped'), ('unpaid', 'paid', 'shipped'),
               ('unpacked', 'packed', 'labelled')) AS m (context, failed, waiting)"#,
    );
    let cards = cards(&Console::new(&database, &[]));
    for start in [
        "1 dead letter forced ledger First",
        "1 dead letter unrelated order First",
        "1 dead letter credited order First",
        "1 dead letter unpaid order · blocks 1 context",
        "1 dead letter unpacked order · blocks 1 context",
        "2 contexts unrelated waits for packed credited waits for packed",
    ] {
        assert!(
            cards.iter().any(|it| it.starts_with(start)),
            "{start}: {cards:#?}"
        );
    }
}

#[test]
fn many_blocking_errors_fold_but_a_poison_message_does_not() {
    let database = Database::on(cluster());
    database.execute(&format!(
        "{CRASH} SELECT inbox_declare_sequence('customer', ordering => 'arrival');
         SELECT inbox_put('customer', 'poison', 'p', ''); CALL pg_temp.crash('customer');
         SELECT inbox_record_failure('customer', n::text, n::text, '', repeat('x', n), max_attempts => 1),
             inbox_put('customer', 'behind ' || n, n::text, '')
         FROM generate_series(1, 50) AS n"
    ));
    let mut expected = vec!["45 dead letters 45 different errors customer · blocks 45 contexts"];
    expected.extend(["1 dead letter x"; 5]);
    expected.push("1 dead letter This message has crashed a process");
    let console = Console::new(&database, &[]);
    assert_cards(&console, &expected);

    // Although it is the oldest, a trial leaves it out.
    let (_, page) = console.post("/messages?status=dead", "retry=first");
    assert!(
        page.contains("Retried 10 messages.") && page.contains("Retry it anyway"),
        "{page}"
    );
}

#[test]
fn each_retry_of_many_offers_ten_first() {
    let (database, console) = console_after(
        "SELECT inbox_declare_sequence('mail', ordering => 'arrival', on_failure => 'skip');
         SELECT inbox_record_failure('mail', 'other', 'd', '', 'bounced', max_attempts => 1);
         SELECT inbox_record_failure('mail', n::text, 'c', '', 'timeout', max_attempts => 1)
         FROM generate_series(1, 50) AS n",
    );
    let browser = Browser::new();
    let retried =
        "SELECT array_agg(idempotence_id ORDER BY id) FROM inbox_messages WHERE status <> 'dead'";
    let places = [
        ("/", "Retry 10 first timeout"),
        ("/messages?status=dead", "Retry 10 first timeout"),
        ("/messages?status=dead&error=timeout", "Retry 10 first"),
        ("/contexts?search=c", "Retry 10 first"),
    ];
    for (round, (path, button)) in (1..).zip(places) {
        browser.open(&console.url(path));
        browser.click(button);
        browser.wait_for("Retried 10 messages.");
        let oldest: Vec<_> = (1..=10 * round).map(|it| it.to_string()).collect();
        assert_eq!(database.value::<Vec<String>>(retried), oldest, "{path}");
    }
    let page = visible(&console.get("/").1);
    assert!(
        page.contains("Retry 10 Skip") && !page.contains("first"),
        "{page}"
    );
}

#[test]
fn no_page_invites_to_retry_a_poison_message() {
    let (database, console) = console_after(&format!(
        "{CRASH} SELECT inbox_declare_sequence('scan', ordering => 'arrival');
         SELECT inbox_put('scan', 'huge', 'c', 'a zip bomb'); CALL pg_temp.crash('scan');
         CREATE ROLE day_watch LOGIN; SELECT inbox_grant('day_watch', 'monitor')"
    ));
    let browser = Browser::new();
    for path in [
        "/",
        "/messages?status=dead",
        "/contexts?search=c",
        "/messages/2",
    ] {
        browser.open(&console.url(path));
        assert!(browser.text().contains("has crashed a process"), "{path}");
        let looks = "return [...new Set([...document.querySelectorAll('[name=retry]')].map(it => it.className))]";
        assert_eq!(browser.run(looks), json!(["final"]), "{path}");
    }

    let monitor = database.dsn().replace("user=postgres", "user=day_watch");
    for (dsn, options, text) in [
        (
            database.dsn(),
            &[][..],
            "start the console with --show-payloads .",
        ),
        (database.dsn(), &["--show-payloads"], "a zip bomb"),
        (
            &monitor,
            &[],
            "--show-payloads , and connect with a role that has operator access.",
        ),
        (
            &monitor,
            &["--show-payloads"],
            "payload, connect with a role that has operator access.",
        ),
    ] {
        let page = visible(&Console::connect(dsn, options).get("/messages/2").1);
        assert!(page.contains(text), "{text}: {page}");
    }

    browser.click("Retry it anyway scan huge");
    browser.wait_for("Retried 1 message.");
    // Its next failure is an ordinary one.
    database.execute(
        "SELECT inbox_record_failure('scan', 'huge', 'c', '', 'too large', max_attempts => 1)",
    );
    assert_cards(&console, &["1 dead letter too large"]);
}
