//! Stored messages run in order, and none is stuck (G6, G7).

use crate::editions::in_both_editions;
use crate::session::{ACCOUNT, LINE, ORDER, SKIPPING_LINE, Session};

/// Message 2 is put while the handler of message 1 runs. Then each function delivers message 3.
#[test]
fn no_delivery_overtakes_a_put() {
    let calls = [
        "NOT inbox_take('line', '3', 'c', 'x')",
        "inbox_take_batch('line', '{3}', '{c}', '{x}') = '{f}'",
        "decision = 'buffered' FROM inbox_receive('line', '3', 'c', 'x')",
        "decision = 'buffered' FROM inbox_receive_batch('{line}', '{3}', '{c}', '{x}')",
    ];
    in_both_editions(|edition| {
        for call in calls {
            // The handler either empties the line, or leaves a message in it.
            for expected in ["2 3", "1b 2 3"] {
                let mut handler = edition.session(&[LINE]);
                let mut reader = handler.another();
                handler.put("'line', '1', 'c', 'x'");
                if expected.starts_with("1b") {
                    handler.put("'line', '1b', 'c', 'x'");
                }
                handler.start_handler("'line', '1', 'c', 'x'");
                reader.put("'line', '2', 'c', 'x'");
                handler.finish_handler();

                reader.expect(&format!("SELECT {call}"), "t");
                assert_eq!(reader.drain("line"), expected, "{call}");
            }
        }
    });
}

#[test]
fn retries_of_a_closed_context_form_a_line_again() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[LINE]);
        session.run("SELECT inbox_put_batch('line', '{0,1,2}', '{c,c,c}', '{x,x,x}')");
        session.expect("SELECT inbox_close(id) FROM sequence_instance", "t");
        assert_eq!(session.drain("line"), "0");
        session.expect(
            "SELECT inbox_retry(id) FROM inbox_dead_letters ORDER BY id",
            "t t",
        );
        session.expect("SELECT id FROM inbox_poll('line')", "1 2");

        session.expect(
            "SELECT inbox_record_failure('line', '1', 'c', 'x', backoff => '1 hour')",
            "retry",
        );
        session.decline("'line', '2', 'c', 'x'");
        session.decline("'line', '3', 'c', 'x'");
        session.let_time_pass("2 hours");
        assert_eq!(session.drain("line"), "1 2 3");
    });
}

/// Otherwise a worker and the broker's reader would run two handlers of one context at once.
#[test]
fn a_new_message_waits_for_a_retried_dead_letter() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[SKIPPING_LINE]);
        session.dead_letter("'line', '1', 'c', 'x'");
        session.expect("SELECT inbox_retry(id) FROM inbox_dead_letters", "t");
        session.decline("'line', '2', 'c', 'x'");
        assert_eq!(session.drain("line"), "1 2");
    });
}

#[test]
fn keep_order_does_not_depend_on_the_clock() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[r#"SELECT inbox_declare_sequence('order', messages => '[
            {"type": "placed"},
            {"type": "noted", "keepOrder": true, "releaseCondition": {"predecessor": "placed"}}]')"#]);
        for id in ["1", "2", "3"] {
            session.decline(&format!("'order', '{id}', 'c', 'x', 'noted'"));
            session.let_time_pass("-1 hour");
        }
        session.process("'order', '0', 'c', 'x', 'placed'");
        assert_eq!(session.drain("order"), "1 2 3");
    });
}

#[test]
fn the_order_of_puts_does_not_depend_on_the_clock() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[LINE]);
        let mut handler = session.another();
        session.put("'line', '1', 'c', 'x'");
        handler.start_handler("'line', '1', 'c', 'x'");
        session.put("'line', '2', 'c', 'x'");
        session.run(
            "UPDATE sequenced_message SET created_at = created_at + '1 hour',
                 state_changed_at = state_changed_at + '1 hour', next_attempt_at = next_attempt_at + '1 hour'
             WHERE idempotence_id = '2'",
        );
        session.put("'line', '3', 'c', 'x'");
        handler.finish_handler();
        assert_eq!(session.drain("line"), "2 3");
    });
}

#[test]
fn a_clock_that_is_set_back_hides_no_ready_message() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[LINE, ACCOUNT, ORDER]);
        for id in 1..=2 {
            session.put(&format!("'billing', '{id}', NULL, 'x'"));
            session.put(&format!("'mail', '{id}', NULL, 'x'"));
            session.put(&format!("'line', '{id}', 'c', 'x'"));
            session.put(&format!("'account', '{id}', 'c', 'x', NULL, {id}"));
            session.put(&format!("'order', '{id}', 'c', 'x', 'noted'"));
        }
        session.let_time_pass("-1 day");
        for consumer in ["billing", "line", "account", "order"] {
            assert_eq!(session.drain(consumer), "1 2", "{consumer}");
        }
        session.expect(
            "SELECT idempotence_id FROM inbox_next(consumers => '{mail}')",
            "1",
        );
    });
}

/// Kiritimati has moved across the date line, so a date that is computed there can be a day off.
#[test]
fn who_is_polled_first_does_not_depend_on_the_time_zone() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[LINE]);
        for (id, zone) in [
            ("1", "Pacific/Kiritimati"),
            ("2", "UTC"),
            ("3", "Pacific/Kiritimati"),
        ] {
            session.run(&format!("SET TimeZone = '{zone}'"));
            session.put(&format!("'billing', '{id}', NULL, 'x'"));
            session.put(&format!("'line', '{id}', 'c{id}', 'x'"));
        }
        for id in ["1", "2", "3"] {
            session.expect("SELECT id FROM inbox_poll('billing', 1, '1 hour')", id);
            session.expect("SELECT id FROM inbox_poll('line', 1, '1 hour')", id);
        }
    });
}

#[test]
fn a_context_that_starts_while_recording_goes_on_afterwards() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[
            "SELECT inbox_declare_sequence('account', ordering => 'position', recording_until => now() + '1 hour')",
        ]);
        session.put("'account', 'v41', 'c', 'x', NULL, 41");
        session.let_time_pass("2 hours");
        assert_eq!(session.drain("account"), "v41");
        session.process("'account', 'v42', 'c', 'x', NULL, 42");
        session.decline("'account', 'v44', 'c', 'x', NULL, 44");
    });
}

/// Records a failure when the message is due. Returns the result, the attempts, and whether the
/// message now waits for its backoff.
fn fail_when_due(session: &mut Session, consumer: &str, context: &str, sqlstate: &str) -> String {
    session.let_time_pass("1 day");
    let rows = session.rows(&format!(
        "SELECT inbox_record_failure('{consumer}', 'm', {context}, 'x', 'failed',
             max_attempts => 3, backoff => '10 minutes', sqlstate => '{sqlstate}');
         SELECT attempts, next_attempt_at > now() + '9 minutes' FROM inbox_messages WHERE name = '{consumer}'"
    ));
    rows.join("|")
}

#[test]
fn the_sixth_conflict_in_a_row_backs_off_and_counts() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[LINE]);
        for (consumer, context) in [("billing", "NULL"), ("line", "'c'")] {
            let mut fail = |sqlstate| fail_when_due(&mut session, consumer, context, sqlstate);
            for sqlstate in ["40001", "40P01", "55P03", "40001", "40001"] {
                assert_eq!(fail(sqlstate), "retry|0|f");
            }
            assert_eq!(fail("40001"), "retry|1|t");
            assert_eq!(fail("40P01"), "retry|2|t");
            assert_eq!(fail("40001"), "dead_letter|3|NULL");
        }
    });
}

#[test]
fn another_failure_ends_a_row_of_conflicts() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[]);
        let mut fail = |sqlstate| fail_when_due(&mut session, "billing", "NULL", sqlstate);
        for _ in 0..4 {
            assert_eq!(fail("40001"), "retry|0|f");
        }
        assert_eq!(fail("23505"), "retry|1|t");
        for _ in 0..5 {
            assert_eq!(fail("40001"), "retry|1|f");
        }
    });
}

/// No handler has run, so the consumer postpones the message instead of recording a failure.
#[test]
fn a_take_that_times_out_uses_no_attempt() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[ACCOUNT]);
        let mut handler = session.another();
        session.process("'account', 'v1', 'c', 'x', NULL, 1");
        handler.start_handler("'account', 'v2', 'c', 'x', NULL, 2");

        let message = "'account', 'v3', 'c', 'x', \"position\" => 3";
        session.run("BEGIN; SET LOCAL statement_timeout = '200ms'");
        session.expect_error(&format!("SELECT inbox_take({message})"), "57014");
        session.run("ROLLBACK");
        handler.finish_handler();

        session.expect(
            &format!("SELECT inbox_postpone({message}, delay => '1 second')"),
            "retry",
        );
        session.expect("SELECT attempts FROM inbox_messages", "0");
        session.let_time_pass("1 second");
        assert_eq!(session.drain("account"), "v3");
    });
}

/// Only the first crash can be the fault of another message.
#[test]
fn a_message_that_kills_its_process_stays_alone() {
    in_both_editions(|edition| {
        let mut session = edition.session(&[LINE]);
        for (consumer, context) in [("billing", "NULL"), ("line", "'c'")] {
            session.put(&format!("'{consumer}', 'poison', {context}, 'x'"));
            let poll =
                format!("SELECT alone, attempts FROM inbox_poll('{consumer}', max_attempts => 3)");
            let mut crashes = Vec::new();
            for _ in 0..12 {
                crashes.extend(session.rows(&poll));
                session.let_time_pass("1 hour");
            }
            assert_eq!(crashes, ["f|0", "t|0", "t|1", "t|2"], "{consumer}");
        }
        session.expect("SELECT attempts FROM inbox_dead_letters", "3 3");
    });
}

#[test]
fn a_sequence_without_types_or_ordering_says_what_is_missing() {
    in_both_editions(|edition| {
        let mut session = edition.session(&["SELECT inbox_declare_sequence('x')"]);
        for call in [
            "inbox_take('x', 'm', 'c', 'x')",
            "inbox_take('x', 'm', 'c', 'x', 'placed')",
            "inbox_put('x', 'm', 'c', 'x')",
            "inbox_take_batch('x', '{m}', '{c}', '{x}')",
        ] {
            let error = session.expect_error(&format!("SELECT {call}"), "42704");
            let hint = error.hint().unwrap_or_default();
            assert!(hint.contains("ordering => 'arrival'"), "{call}: {hint}");
        }
    });
}
