//! `inbox_postpone`, `inbox_pause` and `inbox_resume`.

use inbox_test_support::dump::SlowDump;

use crate::editions::{EDITIONS, in_sampled_editions};
use crate::session::{ACCOUNT, LINE, ORDER, Session, start_server};

/// A consumer of each kind.
const CONSUMERS: [&str; 4] = ["billing", "line", "account", "order"];

/// Returns the arguments of a consumer's nth message, without a payload.
fn reference(consumer: &str, n: u32) -> String {
    let rest = match (consumer, n) {
        ("billing", _) => "context => NULL".to_owned(),
        ("account", _) => format!("context => 'c', \"position\" => {n}"),
        ("order", 1) => "context => 'c', type => 'placed'".to_owned(),
        ("order", _) => "context => 'c', type => 'paid'".to_owned(),
        _ => "context => 'c'".to_owned(),
    };
    format!("'{consumer}', '{n}', {rest}")
}

fn message(consumer: &str, n: u32) -> String {
    format!("{}, payload_text => 'body {n}'", reference(consumer, n))
}

/// Runs a test for a consumer of each kind, in both editions. Their messages are gone afterwards.
fn for_each_consumer(test: impl Fn(&mut Session, &str) + Sync) {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[LINE, ACCOUNT, ORDER]);
        for consumer in CONSUMERS {
            println!("{edition:?}, {consumer}");
            test(&mut session, consumer);
            session.expect("SELECT name, idempotence_id FROM inbox_messages", "");
        }
    });
}

#[track_caller]
fn postpone(session: &mut Session, message: &str, delay: &str, result: &str) {
    session.expect(
        &format!("SELECT inbox_postpone({message}, delay => '{delay}')"),
        result,
    );
}

#[track_caller]
fn pause(session: &mut Session, consumer: &str) {
    session.expect(&format!("SELECT inbox_pause('{consumer}')"), "t");
}

#[track_caller]
fn resume(session: &mut Session, consumer: &str) {
    session.expect(&format!("SELECT inbox_resume('{consumer}')"), "t");
}

#[track_caller]
fn expect_poll(session: &mut Session, consumer: &str, columns: &str, rows: &str) {
    let poll = format!("SELECT {columns} FROM inbox_poll('{consumer}', lease => '1 hour')");
    session.expect(&poll, rows);
}

#[test]
fn a_postponed_message_is_due_after_exactly_its_delay() {
    for_each_consumer(|session, consumer| {
        session.run("BEGIN");
        postpone(session, &message(consumer, 1), "3 hours", "retry");
        session.expect(
            "SELECT next_attempt_at - interval '3 hours' BETWEEN now() AND clock_timestamp(),
                 attempts, last_error, errors
             FROM sequenced_message",
            "t|0|NULL|[]",
        );
        session.run("COMMIT");

        session.let_time_pass("170 minutes");
        session.decline(&message(consumer, 1));
        expect_poll(session, consumer, "id", "");
        session.let_time_pass("10 minutes");
        expect_poll(
            session,
            consumer,
            "payload_text, attempts, alone",
            "body 1|0|f",
        );
        session.process(&reference(consumer, 1));
    });
}

#[test]
fn postponing_uses_no_attempt_and_keeps_the_errors() {
    for_each_consumer(|session, consumer| {
        let stored = reference(consumer, 1);
        let fail = format!(
            "SELECT inbox_record_failure({}, error => 'down', max_attempts => 2, backoff => '0')",
            message(consumer, 1)
        );
        session.expect(&fail, "retry");
        for _ in 0..12 {
            expect_poll(session, consumer, "payload_text, attempts", "body 1|1");
            postpone(session, &stored, "0", "retry");
        }
        session.expect(
            "SELECT last_error, jsonb_array_length(errors) FROM sequenced_message",
            "down|1",
        );
        session.expect(&fail, "dead_letter");

        postpone(session, &stored, "0", "ignored");
        session.expect("SELECT inbox_retry(id) FROM inbox_dead_letters", "t");
        assert_eq!(session.drain(consumer), "1");
    });
}

#[test]
fn the_context_of_a_postponed_message_waits() {
    in_sampled_editions(|edition| {
        let skipping = LINE.replace("'line'", "'skipping', on_failure => 'skip'");
        let mut session = edition.session(&[LINE, ACCOUNT, ORDER, &skipping]);
        for consumer in ["line", "account", "order", "skipping"] {
            postpone(&mut session, &message(consumer, 1), "1 hour", "retry");
            session.decline(&message(consumer, 2));
            // It could not have run, so it is only stored.
            postpone(&mut session, &message(consumer, 3), "5 hours", "ignored");
            assert_eq!(session.drain(consumer), "", "{consumer}");
            session.let_time_pass("1 hour");
            assert_eq!(session.drain(consumer), "1 2 3", "{consumer}");
        }
    });
}

/// A worker that stops calls it for the first row that it has not handled, or for all of them.
#[test]
fn a_delay_of_0_gives_the_rest_of_a_poll_back() {
    in_sampled_editions(|edition| {
        for given_back in [2..=2, 2..=4] {
            let mut session = edition.session(&[LINE, ACCOUNT, ORDER]);
            for consumer in ["line", "account", "order"] {
                session.process(&message(consumer, 1));
                for n in 2..=4 {
                    session.put(&message(consumer, n));
                }
                expect_poll(&mut session, consumer, "id", "2 3 4");
                for n in given_back.clone() {
                    session.run(&format!(
                        "SELECT inbox_postpone({}, delay => '0')",
                        reference(consumer, n)
                    ));
                }
                expect_poll(
                    &mut session,
                    consumer,
                    "id, attempts, alone",
                    "2|0|f 3|0|f 4|0|f",
                );
                session.process(&reference(consumer, 2));
                postpone(&mut session, &reference(consumer, 3), "0", "retry");
                assert_eq!(session.drain(consumer), "3 4", "{consumer}");
            }
        }
    });
}

#[test]
fn a_message_that_is_given_back_is_not_alone() {
    for_each_consumer(|session, consumer| {
        session.put(&message(consumer, 1));
        expect_poll(session, consumer, "alone", "f");
        session.let_time_pass("2 hours");
        expect_poll(session, consumer, "alone", "t");
        postpone(session, &reference(consumer, 1), "0", "retry");
        expect_poll(session, consumer, "alone, attempts", "f|0");
        session.process(&reference(consumer, 1));
    });
}

#[test]
fn postponing_never_changes_a_processed_message() {
    for_each_consumer(|session, consumer| {
        let first = message(consumer, 1);
        session.start_handler(&first);
        session.expect_error(
            &format!("SELECT inbox_postpone({first}, delay => '0')"),
            "55000",
        );
        session.run("ROLLBACK");

        session.process(&first);
        postpone(session, &first, "0", "ignored");
        session.decline(&first);
    });
}

#[test]
fn postponing_checks_its_arguments() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[ACCOUNT]);
        let call = |delay: &str| format!("SELECT inbox_postpone('billing', 'm', NULL, 'x'{delay})");
        session.expect_error(&call(""), "22004");
        session.expect_error(&call(", delay => NULL"), "22004");
        session.expect_error(&call(", delay => '-1 second'"), "22023");
        session.expect_error(&call(", delay => '1001 years'"), "22023");
        session.expect_error(
            "SELECT inbox_poll('billing', lease => '1001 years')",
            "22023",
        );
        session.expect_error(
            "SELECT inbox_postpone('undeclared', 'm', 'c', 'x', delay => '0')",
            "42704",
        );

        postpone(
            &mut session,
            "'account', 'no position', 'c', 'x'",
            "1 hour",
            "dead_letter",
        );
        session.expect(
            "SELECT idempotence_id, invalid FROM inbox_messages",
            "no position|t",
        );
    });
}

#[test]
fn pause_and_resume_say_whether_they_changed_something() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[]);
        session.expect("SELECT inbox_resume('billing')", "f");
        pause(&mut session, "billing");
        let paused = session.rows("SELECT consumer, paused_at FROM inbox_paused_consumer");
        session.expect("SELECT inbox_pause('billing')", "f");
        session.expect(
            "SELECT consumer, paused_at FROM inbox_paused_consumer",
            &paused[0],
        );
        session.process("'mail', 'm', NULL, 'x'");
        resume(&mut session, "billing");
        session.expect("SELECT count(*) FROM inbox_paused_consumer", "0");
    });
}

/// The session has taken a message before, so it may have cached what it knows about the consumer.
#[test]
fn a_paused_consumer_stores_its_messages_in_order() {
    for_each_consumer(|session, consumer| {
        let mut operator = session.another();
        session.process(&message(consumer, 1));
        pause(&mut operator, consumer);
        session.decline(&message(consumer, 2));
        session.put(&message(consumer, 3));
        for n in [4, 2, 1] {
            session.decline(&message(consumer, n));
        }
        expect_poll(session, consumer, "id", "");
        let named = format!("SELECT id FROM inbox_poll('{consumer}', contexts => '{{c}}')");
        session.expect(&named, "");
        session.expect(
            "SELECT convert_from(payload, 'UTF8') FROM sequenced_message ORDER BY id",
            "body 2 body 3 body 4",
        );

        resume(&mut operator, consumer);
        assert_eq!(session.drain(consumer), "2 3 4");
        session.process(&message(consumer, 5));
    });
}

#[test]
fn a_paused_consumer_stores_a_batch() {
    for_each_consumer(|session, consumer| {
        let contexts = if consumer == "billing" {
            "NULL"
        } else {
            "'{c,c,c,c}'"
        };
        let batch = format!(
            "inbox_take_batch('{consumer}', '{{1,2,3,2}}', {contexts}, '{{a,b,c,b}}',
                 '{{placed,paid,paid,paid}}', '{{1,2,3,2}}')"
        );
        pause(session, consumer);
        // The second time, the messages are stored, and the first one is due.
        for _ in 0..2 {
            session.expect_take(&batch, "{f,f,f,f}");
            session.expect("SELECT count(*) FROM inbox_messages", "3");
        }
        resume(session, consumer);
        assert_eq!(session.drain(consumer), "1 2 3");
    });
}

#[test]
fn a_running_handler_finishes_or_fails_during_a_pause() {
    for_each_consumer(|session, consumer| {
        let mut operator = session.another();
        session.start_handler(&message(consumer, 1));
        pause(&mut operator, consumer);
        session.finish_handler();
        resume(&mut operator, consumer);

        session.start_handler(&message(consumer, 2));
        pause(&mut operator, consumer);
        session.run("ROLLBACK");
        let fail = format!(
            "SELECT inbox_record_failure({}, backoff => '0')",
            message(consumer, 2)
        );
        session.expect(&fail, "retry");
        postpone(session, &reference(consumer, 2), "0", "retry");
        expect_poll(session, consumer, "id", "");

        resume(&mut operator, consumer);
        expect_poll(session, consumer, "id, attempts", "2|1");
        session.process(&reference(consumer, 2));
    });
}

#[test]
fn a_pause_gives_the_leases_of_declined_messages_back() {
    for_each_consumer(|session, consumer| {
        let context = if consumer == "billing" {
            "NULL"
        } else {
            "'{c}'"
        };
        session.put(&message(consumer, 1));
        for take in [
            format!("inbox_take({})", reference(consumer, 1)),
            format!(
                "(inbox_take_batch('{consumer}', '{{1}}', {context}, NULL, '{{placed}}', '{{1}}'))[1]"
            ),
        ] {
            expect_poll(session, consumer, "id, alone", "1|f");
            pause(session, consumer);
            session.expect_take(&take, "f");
            resume(session, consumer);
        }
        expect_poll(session, consumer, "id, alone", "1|f");

        // If this lease expired, it would count as a crash.
        session.let_time_pass("2 hours");
        expect_poll(session, consumer, "id, alone", "1|t");
        pause(session, consumer);
        session.decline(&reference(consumer, 1));
        session.let_time_pass("2 hours");
        expect_poll(session, consumer, "id", "");
        resume(session, consumer);
        expect_poll(session, consumer, "id, attempts", "1|0");
        session.process(&reference(consumer, 1));
    });
}

/// The pause outlasts every retention, and housekeeping runs before the first poll after it.
#[test]
fn nothing_expires_because_of_a_pause() {
    for_each_consumer(|session, consumer| {
        pause(session, consumer);
        session.decline(&message(consumer, 1));
        session.decline(&message(consumer, 2));
        for _ in 0..4 {
            session.let_time_pass("20 days");
            session.housekeep();
        }
        session.decline(&message(consumer, 1));
        session.expect("SELECT count(*) FROM inbox_dead_letters", "0");

        resume(session, consumer);
        session.housekeep();
        assert_eq!(session.drain(consumer), "1 2");
        session.decline(&message(consumer, 1));
    });
}

#[test]
fn an_instance_expires_again_after_a_pause() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[ORDER]);
        session.decline(&message("order", 2));
        pause(&mut session, "order");
        session.let_time_pass("2 days");
        session.housekeep();
        session.expect("SELECT state FROM sequence_instance", "OPEN");
        resume(&mut session, "order");
        session.let_time_pass("2 days");
        session.housekeep();
        session.expect("SELECT state FROM sequence_instance", "EXPIRED");
    });
}

#[test]
fn a_pause_does_not_affect_the_lower_level() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[LINE, ACCOUNT]);
        for consumer in ["billing", "line", "account"] {
            pause(&mut session, consumer);
        }
        session.expect("SELECT inbox_claim('billing', '1')", "t");
        session.expect("SELECT inbox_claim_batch('billing', '{2,3}')", "{t,t}");
        session.expect(
            "SELECT decision FROM inbox_receive('line', '1', 'c', 'x')",
            "process",
        );
        session.expect(
            "SELECT decision FROM inbox_receive_batch('{line}', '{2}', '{c}', '{x}')",
            "process",
        );
        for (position, decision) in [(2, "buffered"), (1, "process")] {
            let receive = format!(
                "SELECT decision FROM inbox_receive('account', '{position}', 'c', 'x', \"position\" => {position})"
            );
            session.expect(&receive, decision);
        }
        session.expect(
            "SELECT idempotence_id FROM inbox_next(consumers => '{account}')",
            "2",
        );
    });
}

#[test]
fn a_pause_survives_a_crash_and_a_dump() {
    let cluster = start_server();
    let databases = EDITIONS.map(|edition| edition.database(&cluster));
    for database in &databases {
        let mut session = Session::new(database);
        session.run(LINE);
        pause(&mut session, "line");
        session.decline(&message("line", 1));
    }
    cluster.stop_immediate().unwrap();
    cluster.start().unwrap();

    for database in &databases {
        let restored = SlowDump::start(&cluster, database, &[])
            .restore(&cluster)
            .unwrap();
        for copy in [database, &restored] {
            let mut session = Session::new(copy);
            session.decline("'line', 'other', 'other context', 'x'");
            expect_poll(&mut session, "line", "id", "");
            resume(&mut session, "line");
            assert_eq!(session.drain("line"), "1 other");
        }
    }
}

#[test]
fn operators_pause_and_consumers_postpone() {
    in_sampled_editions(|edition| {
        let mut owner = edition.session(&[LINE, ORDER]);
        let [mut consumer, mut operator, mut monitor] =
            ["consumer", "operator", "monitor"].map(|access| {
                let role = format!("{}_{access}", owner.database.name());
                owner.run(&format!(
                    "CREATE ROLE {role}; SELECT inbox_grant('{role}', '{access}')"
                ));
                let mut session = owner.another();
                session.run(&format!("SET ROLE {role}"));
                session
            });
        for name in ["line", "order"] {
            postpone(&mut consumer, &message(name, 1), "0", "retry");
            pause(&mut operator, name);
            consumer.decline(&message(name, 2));
            for session in [&mut consumer, &mut operator, &mut monitor] {
                session.expect("SELECT consumer FROM inbox_paused_consumer", name);
            }
            for session in [&mut consumer, &mut monitor] {
                session.expect_error("SELECT inbox_pause('billing')", "42501");
                session.expect_error(&format!("SELECT inbox_resume('{name}')"), "42501");
                session.expect_error("DELETE FROM inbox_paused_consumer", "42501");
            }
            resume(&mut operator, name);
            assert_eq!(consumer.drain(name), "1 2");
        }
        monitor.expect_error(
            "SELECT inbox_postpone('billing', 'm', NULL, 'x', delay => '0')",
            "42501",
        );
    });
}
