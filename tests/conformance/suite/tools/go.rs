//! The Go example, in both editions. The manual begins its page about the protocol with it.

use std::{slice, thread};

use inbox_test_support::wait_for;

use super::services::runs_until_sigterm;
use crate::{
    driver::{Example, built, service},
    message::{Message, steps},
    process::Process,
    rules,
    run::Run,
    server::{EDITIONS, Edition, cluster},
    work::{CONSUMER, HANDLERS, until},
};

fn in_both_editions(test: fn(&mut Run)) {
    for edition in EDITIONS {
        let run = &mut Run::new(Example::Go, edition, cluster().port());
        test(run);
        run.expect_nothing_left();
    }
}

/// These cases have duplicates, disorder, failures, records without an id, lost connections and killed processes.
#[test]
fn calls() {
    for edition in EDITIONS {
        rules::calls(Example::Go, edition);
    }
}

#[test]
fn it_runs_until_sigterm() {
    runs_until_sigterm(".", &built("go/example"), &[]);
}

/// Unless the pool asks for UTF-8, the poll returns other bytes, which then run as a new message.
#[test]
fn a_retry_keeps_its_id_in_a_latin1_database() {
    for edition in EDITIONS {
        let database = edition.latin1_database();
        database.execute(
            "SELECT inbox.inbox_record_failure('billing', 'é1', NULL, '', backoff => '0')",
        );
        let _example = Process::start(&mut service(&database, &built("go/example"), &[]));
        let effect = "SELECT min(message_id) FROM ledger WHERE message_id NOT LIKE 'evt-%'";
        let id: String = wait_for("the retry", || database.value(effect));
        assert_eq!(id, "é1");
    }
}

#[test]
fn the_manual_shows_its_30_lines() {
    let file = include_str!("../../../../examples/go/consumer.go");
    let code = &file[file.find("const message").unwrap()..];
    let is_code = |line: &&str| !line.is_empty() && !line.trim_start().starts_with("//");
    assert!(code.lines().filter(is_code).count() <= 30);
    assert!(include_str!("../../../../docs/without-a-client.md").contains(code));
}

/// The first message fails once, so the worker gets both. A lossy conversion would make them one message.
#[test]
fn binary_keys_keep_their_order() {
    in_both_editions(|run| {
        let key = hex::encode(1000_i64.to_be_bytes());
        let stored = ["ff", "fe"].map(|id| Message {
            consumer: CONSUMER.into(),
            id: Some(format!(r"\x{id}")),
            context: Some(format!(r"\x{key}")),
            kind: Some(r"\xc3".into()),
            ..Message::default()
        });
        run.plan(&stored[0], "raise", 1);
        for id in ["ff", "fe", "ff"] {
            let line = format!("deliver {} {id} {key} - c3 - - -", hex::encode(CONSUMER));
            assert_eq!(run.driver.process.ask(&line).as_deref(), Some("ok"));
        }
        run.expect_effects(&[]);
        run.expect(CONSUMER, &stored);
    });
}

/// The handler closes the cycle, and is its victim.
#[test]
fn a_deadlock_does_not_use_the_last_attempt() {
    in_both_editions(|run| {
        let [message, ..] = steps(CONSUMER, "deadlock");
        let waiting = |count| {
            format!(
                "SELECT count(*) = {count} FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
            )
        };
        run.store_with_one_attempt_left(&message);
        run.plan(&message, "hang", 1);
        let [mut gate, mut rival] = [(); 2].map(|()| run.database.observer());
        gate.batch_execute("BEGIN; LOCK effect").unwrap();
        run.driver
            .process
            .send(&format!("drain {}", message.encode()));
        until(run, &waiting(1));
        let rival = thread::spawn(move || {
            rival.batch_execute(&format!(
                "SET deadlock_timeout = '1h'; SELECT pg_advisory_xact_lock({HANDLERS});
                 SELECT FROM inbox.sequence_instance FOR UPDATE"
            ))
        });
        until(run, &waiting(2));
        drop(gate);
        rival.join().unwrap().unwrap();
        assert_eq!(run.driver.process.read_line().as_deref(), Some("ok"));
        run.expect(CONSUMER, slice::from_ref(&message));
        run.expect_calls(2);
    });
}

/// Otherwise the broker would repeat a slow message for ever.
#[test]
fn a_deadline_uses_an_attempt() {
    in_both_editions(|run| {
        let [message, ..] = steps(CONSUMER, "slow");
        let mut gate = run.database.observer();
        gate.batch_execute("BEGIN; LOCK effect").unwrap();
        let line = format!("hurry {}", message.encode());
        assert_eq!(run.driver.process.ask(&line).as_deref(), Some("ok"));
        drop(gate);
        let attempts = "SELECT attempts FROM inbox.inbox_messages";
        assert_eq!(run.value::<i32>(attempts), 1);
        run.expect(CONSUMER, &[message]);
    });
}

/// The console shows that headline. pgx's error has only what the server says, so a trigger can run the statements.
#[test]
fn the_headline_of_an_error_has_no_value_of_the_statement() {
    let run = &mut Run::new(Example::Go, Edition::InboxSql, cluster().port());
    run.database.execute(concat!(
        include_str!("../../failing.sql"),
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$
         BEGIN
             EXECUTE (SELECT coalesce(statement, format('INSERT INTO checked VALUES (%L)', value))
                 FROM failing WHERE id = NEW.id);
         END $$;
         CREATE TABLE checked (value text CHECK (is_acceptable(value)));
         CREATE TRIGGER fail BEFORE INSERT ON effect FOR EACH ROW EXECUTE FUNCTION fail()"
    ));
    for id in run.value::<Vec<String>>("SELECT array_agg(id) FROM failing") {
        run.deliver(&[Message {
            consumer: "plain".into(),
            id: Some(id),
            ..Message::default()
        }]);
    }
    assert_eq!(run.value::<String>("SELECT wrong_headlines('inbox')"), "");
}
