//! An outage: the overview shows its causes, and an operator repairs them.

use std::{fs, process::Stdio};

use inbox_test_support::wait_for;
use serde_json::{Value, json};

use crate::{Console, browser::Browser, console_after, field, shop, visible};

#[test]
fn a_skipped_position_is_never_shown_as_processed() {
    let (database, console) = console_after(
        r#"SELECT inbox_declare_sequence('stream', ordering => 'position'),
               inbox_declare_sequence('ends', messages => '[{"type": "e"}, {"type": "end", "final": true}]', ordering => 'position');
           SELECT inbox_put(name, n::text, name, type => 'e', "position" => n, payload_text => '')
           FROM unnest('{stream,ends}'::text[]) AS name, unnest('{1,3,4,5}'::bigint[]) AS n ORDER BY name DESC, n;
           SELECT inbox_next(id) FROM sequence_instance"#,
    );
    let page = |id: i64| visible(&console.get(&format!("/contexts/{id}")).1);
    for id in [1, 3] {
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
    assert!(
        page(3).contains("e 4 ends position 4 ↷ skipped"),
        "{}",
        page(3)
    );
    // Older versions kept no trace of a gap.
    database.execute("UPDATE sequence_instance SET skipped_positions = '{}'");
    let line = "1–3 ? processed or skipped 4 ↷ skipped";
    assert!(page(3).contains(line), "{}", page(3));
}

#[test]
fn a_failed_position_is_no_gap() {
    let (_database, console) = console_after(
        r#"SELECT inbox_declare_sequence('ledger', ordering => 'position');
           SELECT inbox_record_failure('ledger', '1', 'a', "position" => 1, payload_text => '', max_attempts => 1),
               inbox_put('ledger', '2', 'a', "position" => 2, payload_text => '');
           SELECT inbox_put('ledger', 'gap ' || n, n::text, "position" => 4, payload_text => '')
           FROM generate_series(1, 5) AS n"#,
    );
    let page = visible(&console.get("/contexts/1").1);
    assert!(
        page.contains("Retry 1 failed message Unprocessed"),
        "{page}"
    );

    let (_, question) = console.post("/?name=ledger", "skip_gap=all");
    assert!(question.contains("Skip 5 gaps for good?"), "{question}");
    assert_eq!(field(&question, "targets").split(' ').count(), 5);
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
    let (_database, console) = console_after(
        "SELECT inbox_record_failure('notifications', 'event-' || word, payload_text => '', error => repeat(word, 99), max_attempts => 1)
         FROM unnest('{timeout,\"no route \"}'::text[]) AS word",
    );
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
        [" claims a minute", " dequeued a minute"].map(|noun| {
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

/// A retry inserts the claim that the failure has deleted, and PostgreSQL counts that like a new one.
#[test]
fn the_rate_of_claims_does_not_call_a_retry_new() {
    let (database, console) = console_after(
        "SELECT inbox_declare_sequence('mail', ordering => 'arrival');
         SELECT inbox_record_failure('mail', n::text, n::text, '', max_attempts => 1) FROM generate_series(1, 20) AS n;
         SELECT pg_stat_force_next_flush()",
    );
    console.get("/");
    database.execute("SELECT inbox_retry(id) FROM inbox_dead_letters");
    let page = wait_for("a rate", || {
        let page = visible(&console.get("/").1);
        let (_, rate) = page.split_once("in the backlog ")?;
        rate.starts_with(|it| ('1'..='9').contains(&it))
            .then(|| rate.to_owned())
    });
    let (_, noun) = page.split_once(' ').unwrap();
    assert!(
        noun.starts_with("claims a minute, including retries"),
        "{page}"
    );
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
