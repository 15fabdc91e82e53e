//! An error can quote the payload, so only its headline is shown, searched and kept without it. The tests of each
//! package check the headlines of its drivers, with `tests/conformance/failing.sql`.

use inbox_test_support::{Database, inbox::Session};

use crate::{Console, assert_cards, assert_says, browser::Browser, cluster, inspect_both};

/// The start of what our packages store for a failed INSERT with SQLAlchemy, Django and a batch of pgjdbc.
const ERRORS: [(&str, &str); 3] = [
    (
        "sqlalchemy",
        "sqlalchemy.exc.DataError: (psycopg.errors.StringDataRightTruncation) value too long for type character varying(4)
[SQL: INSERT INTO card (holder, number) VALUES (%(holder)s::VARCHAR, %(number)s::VARCHAR)]
[parameters: {'holder': 'Ada Lovelace', 'number': '4111111111111111'}]",
    ),
    (
        "django",
        r#"django.db.utils.DataError: invalid input syntax for type integer: "4111111111111111 Lovelace"
LINE 1: ...card" ("holder", "code") VALUES ('Ada Lovelace', '411111111..."#,
    ),
    (
        "spring",
        r#"java.sql.BatchUpdateException: Batch entry 0 INSERT INTO card VALUES (('Ada Lovelace')) was aborted: ERROR: duplicate key value violates unique constraint "card_pkey"
  Detail: Key (holder)=(Ada Lovelace) already exists."#,
    ),
];

/// Each message has failed twice, so that its error is in its history too.
fn failed_inserts() -> Database {
    let database = Database::on(cluster());
    database.execute("SELECT inbox_declare_sequence('shop', ordering => 'arrival')");
    let fail =
        "SELECT inbox_fail('shop', $1::text, inbox_sequence('shop', $1::text), $2, payload => '')
        FROM generate_series(1, 2)";
    let mut session = Session::new(&database);
    for (id, error) in ERRORS {
        session.query(fail, &[&id, &error]).unwrap();
    }
    database
}

fn has_values(page: &str) -> bool {
    page.contains("Lovelace") || page.contains("4111111")
}

#[test]
fn no_page_shows_or_finds_a_value_of_a_failed_statement() {
    let database = failed_inserts();
    let [hiding, showing] = [&[][..], &["--show-payloads"]].map(|it| Console::new(&database, it));
    let pages = "SELECT array_agg(path) || '{/, /messages, /messages?status=dead}' FROM inbox_messages,
        unnest(ARRAY['/messages/' || id, format('/messages/%s/error', id), '/contexts/' || sequence_instance_id]) AS path";
    let browser = Browser::new();
    for path in database.value::<Vec<String>>(pages) {
        browser.open(&hiding.url(&path));
        let page = browser
            .run("return document.documentElement.outerHTML")
            .to_string();
        assert!(!has_values(&page), "{path}: {page}");
        assert!(has_values(&showing.get(&path).1), "{path}");
    }
    for search in ["lovelace", "4111"] {
        let path = format!("/messages?search={search}");
        assert_says(hiding.get(&path), "No messages match.");
        assert!(has_values(&showing.get(&path).1), "{path}");
    }
    assert_says(
        hiding.get("/messages?search=input+syntax"),
        "Dead letters 1",
    );
    assert_cards(
        &hiding,
        &[
            "1 dead letter BatchUpdateException: Batch entry 0 INSERT INTO ... violates unique constraint shop",
            "1 dead letter DataError: (StringDataRightTruncation) value too long for type character varying ... shop",
            "1 dead letter DataError: invalid input syntax for type integer: ... shop",
        ],
    );
    browser.open(&hiding.url("/messages/2"));
    inspect_both(&browser, "headline");

    database.execute("SELECT inbox_skip(id, keep_payload => true) FROM inbox_messages");
    for path in [
        "/messages?status=skipped",
        "/messages/2",
        "/messages/2/error",
    ] {
        assert!(
            !has_values(&hiding.get(path).1) && has_values(&showing.get(path).1),
            "{path}"
        );
    }
}

#[test]
fn skip_and_delete_removes_the_details_of_the_errors() {
    let database = failed_inserts();
    let console = Console::new(&database, &["--show-payloads"]);
    let browser = Browser::new();
    browser.open(&console.url("/messages?status=dead"));
    browser.click("Skip 3");
    browser.click("Skip and delete 3 messages");
    browser.wait_for("Skipped 3 messages.");
    let rows: String = database.value("SELECT string_agg(m::text, ' ') FROM sequenced_message m");
    assert!(!has_values(&rows), "{rows}");
    browser.open(&console.url("/messages/2"));
    assert_eq!(
        browser
            .text()
            .matches("errors.StringDataRightTruncation) value too long")
            .count(),
        2
    );
}

#[test]
fn a_card_begins_with_the_text_of_a_permanent_error() {
    let database = Database::on(cluster());
    database.execute(
        "SELECT inbox_record_failure('mail', class, NULL, '', class || ': no mailbox', max_attempts => 1)
         FROM unnest('{sequential_inbox._inbox.message.Permanent, sequentialinbox.Inbox$Permanent, Permanent}'::text[]) AS class",
    );
    for options in [&[][..], &["--show-payloads"]] {
        assert_cards(
            &Console::new(&database, options),
            &["3 dead letters no mailbox mail"],
        );
    }
}
