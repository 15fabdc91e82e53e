//! An outage: the overview shows its causes, and an operator repairs them.

use std::{cell::Cell, fs, process::Stdio};

use inbox_test_support::{Database, inbox::Session, wait_for};
use serde_json::{Value, json};

use crate::{Console, browser::Browser, cluster, inspect, named, shop, visible};

/// Returns the text of each card of the overview.
fn cards(console: &Console) -> Vec<String> {
    let (status, page) = console.get("/");
    assert_eq!(status, 200, "{page}");
    let cards = page.split("<p class=\"count\">").skip(1);
    let cards = cards.map(|it| visible(it.split("</li>").next().unwrap()));
    cards.collect()
}

#[test]
fn the_repair_takes_at_most_ten_clicks() {
    let database = named("bank");
    database.execute(include_str!("outage.sql"));
    let console = Console::new(&database, &[]);
    let found = cards(&console);
    let expected = [
        "5,000 dead letters POST /charges/# failed with status code 503 payments · blocks 399 contexts with 1,197 waiting messages",
        "1 dead letter POST /charges/0 failed with status code 422 payments · blocks 1 context with 3 waiting messages",
        "1 gap account-7 is missing position 2 ledger · 4 waiting messages",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (card, start) in found.iter().zip(expected) {
        assert!(card.starts_with(start), "{card}");
    }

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
    for (scheme, width, height) in [("dark", 390, 1400), ("light", 1100, 750)] {
        browser.prefer(scheme);
        browser.resize(width, height);
        browser.open(&console.url("/"));
        inspect(&browser, &format!("outage-{scheme}"));
    }

    click("Skip and delete 1 POST /charges/0 failed with status code 422");
    click("Skip and delete 1 message");
    browser.wait_for("Skipped 1 message.");
    // On a slow machine, one request may not get through all of them.
    let dead = || database.value::<i64>("SELECT count(*) FROM inbox_dead_letters");
    while dead() > 0 {
        let number = "SELECT to_char(count(*), 'FM9,999') FROM inbox_dead_letters";
        let number: String = database.value(number);
        click(&format!(
            "Retry {number} POST /charges/# failed with status code 503"
        ));
        browser.wait_for("Retried ");
    }
    click("Skip 1 gap for good ledger");
    browser.wait_for("This skips position 2.");
    click("Skip 1 gap for good");
    browser.wait_for("Skipped 1 gap.");
    browser.wait_for("Nothing is stuck.");
    let polled = || database.value::<i64>("SELECT count(*) FROM inbox_poll('payments', 5)");
    assert_eq!(polled(), 0);
    click("Resume payments");
    browser.wait_for("Resumed payments.");
    assert_eq!(polled(), 5);
    println!("{} clicks", clicks.get());

    let skipped = "SELECT array_agg(idempotence_id) FROM sequenced_message WHERE state = 'SKIPPED'";
    assert_eq!(database.value::<Vec<String>>(skipped), ["charge-0"]);
    let ledger = "SELECT array_agg(id) FROM inbox_poll('ledger')";
    assert_eq!(database.value::<Vec<String>>(ledger).len(), 4);
}

#[test]
fn errors_are_grouped_by_their_status_code_but_not_by_ids() {
    let database = Database::on(cluster());
    let mut session = Session::new(&database);
    let groups: [&[&str]; 14] = [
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
    ];
    for error in groups.concat() {
        let fail = "SELECT inbox_record_failure('mail', md5($1), payload_text => '', error => $1, max_attempts => 1)";
        session.query(fail, &[&error]).unwrap();
    }
    let console = Console::new(&database, &[]);
    let (_, page) = console.get("/");
    let forms = page.split("action=\"").skip(1);
    let forms = forms.map(|it| it.split('"').next().unwrap().replace("&amp;", "&"));
    let forms: Vec<_> = forms.filter(|it| it.contains("error=")).collect();
    assert_eq!(forms.len(), groups.len(), "{forms:#?}");
    // Each button acts on exactly one group.
    let mut left = groups.map(<[_]>::to_vec).to_vec();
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
fn a_flood_of_errors_hides_no_blocked_context() {
    let database = Database::on(cluster());
    database.execute(
        "SELECT inbox_declare_sequence('customer', ordering => 'arrival'),
             inbox_declare_sequence('audit', ordering => 'arrival', on_failure => 'skip');
         SELECT inbox_record_failure(name, 'first', 'c', payload_text => '', error => name || ' poison', max_attempts => 1),
             inbox_put(name, 'second', 'c', payload_text => '')
         FROM unnest('{customer,audit}'::text[]) AS name;
         SELECT inbox_postpone('customer', 'later', 'p', payload_text => '', delay => '1 hour'),
             inbox_put('customer', 'behind', 'p', payload_text => '');
         SELECT inbox_record_failure('customer', n::text, n::text, payload_text => '', error => repeat('x', n / 2), max_attempts => 1)
         FROM generate_series(2, 61) AS n",
    );
    let cards = cards(&Console::new(&database, &[]));
    assert_eq!(cards.len(), 20);
    for start in [
        "1 dead letter customer poison customer · blocks 1 context with 1 waiting message",
        "1 to be retried postponed customer · blocks 1 context",
        "1 dead letter audit poison audit · ",
    ] {
        assert!(cards.iter().any(|it| it.starts_with(start)), "{cards:#?}");
    }
    assert_eq!(cards.concat().matches("blocks").count(), 2);
}

#[test]
fn a_skipped_position_is_never_shown_as_processed() {
    let database = Database::on(cluster());
    database.execute(
        r#"SELECT inbox_declare_sequence('stream', ordering => 'position'),
               inbox_declare_sequence('ends', messages => '[{"type": "e"}, {"type": "end", "final": true}]', ordering => 'position');
           SELECT inbox_put(name, n::text, name, type => 'e', "position" => n, payload_text => '')
           FROM unnest('{stream,ends}'::text[]) AS name, unnest('{1,3,4,5}'::bigint[]) AS n ORDER BY name DESC, n;
           SELECT inbox_next(id) FROM sequence_instance"#,
    );
    let console = Console::new(&database, &[]);
    let page = |id: i64| visible(&console.get(&format!("/contexts/{id}")).1);
    for id in [1, 2] {
        assert!(
            page(id).contains("Skip position 2 for good"),
            "{}",
            page(id)
        );
        database.execute(&format!(
            "SELECT inbox_skip_gap({id}); SELECT inbox_next({id});
             SELECT inbox_skip(id) FROM inbox_messages WHERE sequence_instance_id = {id} AND position = 4"
        ));
        let line = "1 ✓ processed 2 ↷ skipped 3 ✓ processed 4 ↷ skipped 5 ▶ ready";
        assert!(page(id).contains(line), "{}", page(id));
    }
    assert!(page(2).contains("e 4 ends ↷ skipped"), "{}", page(2));
    // Older versions kept no trace of a gap.
    database.execute("UPDATE sequence_instance SET skipped_positions = '{}'");
    let line = "1–3 ? processed or skipped 4 ↷ skipped";
    assert!(page(2).contains(line), "{}", page(2));
}

#[test]
fn a_context_offers_the_safe_action_first_and_skips_only_gaps() {
    let database = Database::on(cluster());
    database.execute(
        r#"SELECT inbox_declare_sequence('ledger', ordering => 'position');
           SELECT inbox_record_failure('ledger', '1', 'a', "position" => 1, payload_text => '', max_attempts => 1),
               inbox_put('ledger', '2', 'a', "position" => 2, payload_text => '');
           SELECT inbox_put('ledger', 'gap ' || n, n::text, "position" => 4, payload_text => '')
           FROM generate_series(1, 5) AS n"#,
    );
    let console = Console::new(&database, &[]);
    let page = visible(&console.get("/contexts/1").1);
    let buttons = "Retry 1 failed message Process all out of order Close and dead-letter 1 message";
    assert!(page.contains(buttons), "{page}");

    let (_, question) = console.post("/?name=ledger", "skip_gap=all");
    assert!(question.contains("Skip 5 gaps for good?"), "{question}");
    assert_eq!(question.matches("name=\"target\"").count(), 5);
    assert_eq!(question.matches("This skips positions 1 to 3.").count(), 5);
}

#[test]
fn retrying_a_group_returns_to_the_remaining_ones() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let browser = Browser::new();
    browser.open(&console.url("/messages?status=dead"));
    browser.click("Retry 8 customer # has no address");
    browser.wait_for("Retried 8 messages.");
    browser.click("card refused");
    browser.click("Retry 4");
    browser.wait_for("Retried 4 messages.");
    browser.wait_for("the bank does not answer");
    wait_for("the URL of the list", || {
        (browser.run("return location.search") == "?status=dead").then_some(())
    });
}

#[test]
fn a_long_error_leaves_room_for_the_first_column() {
    let database = Database::on(cluster());
    database.execute(
        "SELECT inbox_record_failure('notifications', 'event-' || word, payload_text => '', error => repeat(word, 99), max_attempts => 1)
         FROM unnest('{timeout,\"no route \"}'::text[]) AS word",
    );
    let console = Console::new(&database, &[]);
    let browser = Browser::new();
    browser.open(&console.url("/messages?status=dead"));
    let lines = "return [...document.querySelectorAll('tbody th > bdi, tbody th a > bdi')].map(it => it.getClientRects().length)";
    assert_eq!(browser.run(lines), json!([1, 1, 1, 1]));
}

#[test]
fn the_overview_has_a_rate_without_the_extension() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let rates = || {
        let page = visible(&console.get("/").1);
        [" new claims a minute", " dequeued a minute"].map(|noun| {
            let before = page.split(noun).next().unwrap();
            before.rsplit(' ').next().unwrap().to_owned()
        })
    };
    assert_eq!(rates(), ["…", "…"]);
    wait_for("both rates", || {
        database.execute(
            "SELECT inbox_put('busy', gen_random_uuid()::text, payload_text => '');
             SELECT inbox_next(consumers => '{busy}'), pg_stat_force_next_flush()",
        );
        let is_positive = |it: &String| !["…", "0"].contains(&&**it);
        rates().iter().all(is_positive).then_some(())
    });
}

#[test]
fn each_action_writes_one_line() {
    let database = shop();
    let log = tempfile::NamedTempFile::new().unwrap();
    let stderr = Stdio::from(log.reopen().unwrap());
    let console = Console::start(Console::command(database.dsn()).stderr(stderr));
    console.get("/?name=billing&pause=consumer");
    for (path, form) in [
        ("/?name=all%0A%3Cb%3E", "pause=consumer"),
        ("/?name=billing", "resume=consumer"),
        ("/messages?status=dead&name=billing", "skip=all"),
        ("/messages?status=dead&name=billing", "retry=all"),
    ] {
        let (status, page) = console.post(path, form);
        assert!(status == 200 && !page.contains("<b>"), "{page}");
    }
    let log = fs::read_to_string(log.path()).unwrap();
    let lines = log.lines().map(|it| serde_json::from_str(it).unwrap());
    let lines: Vec<Value> = lines.collect();
    let summary = |it: &Value| json!([it["action"], it["filter"]["name"], it["targets"]]);
    assert_eq!(
        lines.iter().map(summary).collect::<Value>(),
        json!([
            ["pause", "all\n<b>", 0],
            ["resume", "billing", 0],
            ["retry", "billing", 4]
        ])
    );
    assert_eq!(lines[1]["result"], "billing was not paused.");
    assert_eq!(lines[2]["result"], "Retried 4 messages.");
    assert_eq!(lines[2]["ids"].as_array().unwrap().len(), 4);
    let paused = "SELECT array_agg(consumer ORDER BY consumer) FROM inbox_paused_consumer";
    assert_eq!(
        database.value::<Vec<String>>(paused),
        ["all\n<b>", "newsletter"]
    );
}
