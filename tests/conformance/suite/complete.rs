//! The cases for `process` and `put` that only complete clients must pass.

use std::{slice, thread};

use inbox_test_support::wait_for;

use crate::{
    cases::{FREE_CONFLICTS, recover},
    driver::Trait,
    message::{Message, steps},
    run::Run,
};

pub fn outcomes(run: &mut Run, consumer: &str) {
    for (fault, outcome) in [
        ("none", "processed"),
        ("raise", "retry"),
        ("postpone", "postponed"),
    ] {
        let [message, ..] = steps(consumer, &format!("outcome-{fault}"));
        run.plan(&message, fault, 1);
        run.expect_outcome("deliver", &message, outcome);
        run.expect_outcome("deliver", &message, "not_taken");
        run.expect(consumer, &[message]);
    }
    let [mut invalid, ..] = steps(consumer, "outcome-invalid");
    invalid.id = Some(String::new());
    run.expect_outcome("deliver", &invalid, "dead_letter");
    run.resolve_dead_letter(&invalid, "id must not be", "inbox_skip");
}

fn expect_permanent(run: &mut Run, consumer: &str, fault: &str, reason: &str) {
    let [message, ..] = steps(consumer, fault);
    run.plan(&message, fault, i32::MAX);
    run.expect_outcome("deliver", &message, "dead_letter");
    run.expect(consumer, &[]);
    run.expect_calls(1);
    run.resolve_dead_letter(&message, reason, "inbox_skip");
}

pub fn permanent_error(run: &mut Run, consumer: &str) {
    for fault in ["permanent", "wrapped_permanent"] {
        expect_permanent(run, consumer, fault, "the handler refused");
    }
}

pub fn only_bad_content_is_permanent(run: &mut Run, consumer: &str) {
    expect_permanent(run, consumer, "parse_content", "parse");
    recover(run, consumer, "parse_network", 2);
}

/// The message is postponed as it arrives, and again when it is polled. `delay` is a condition on the time left.
pub fn expect_postponed(run: &mut Run, consumer: &str, fault: &str, delay: &str) {
    let [message, ..] = steps(consumer, fault);
    run.plan(&message, fault, 2);
    for command in ["deliver", "drain"] {
        run.insist(command, &message);
        let is_postponed = format!(
            "SELECT attempts = 0 AND next_attempt_at - now() {delay} FROM inbox.sequenced_message
             WHERE state <> 'SKIPPED'"
        );
        assert!(run.value::<bool>(&is_postponed), "{fault}, {command}");
        run.expect_effects(&[]);
        run.skip_backoff();
    }
    run.expect(consumer, &[message]);
    run.expect_calls(3);
}

pub const AN_HOUR: &str = "BETWEEN '50 min' AND '1 hour'";

pub fn postponement(run: &mut Run, consumer: &str) {
    for fault in ["postpone", "wrapped_postpone"] {
        expect_postponed(run, consumer, fault, AN_HOUR);
    }
}

/// It uses up the last attempt unless the client finds its SQLSTATE.
pub fn wrapped_deadlock(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "wrapped_deadlock");
    run.store_with_one_attempt_left(&message);
    run.plan(&message, "wrapped_deadlock", FREE_CONFLICTS);
    run.expect(consumer, &[message]);
    run.expect_calls(FREE_CONFLICTS + 1);
}

pub fn error_has_its_causes(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "caused");
    run.plan(&message, "caused", 1);
    run.deliver(slice::from_ref(&message));
    let error: String = run.value("SELECT last_error FROM inbox.inbox_messages");
    assert!(error.contains("the root cause"), "{error}");
    if run.example.has(Trait::StackTraces) {
        let has_stack = error.contains("charge_card") || error.contains("chargeCard");
        assert!(has_stack, "{error}");
    }
    run.expect(consumer, &[message]);
}

pub fn handler_sees_its_attempts(run: &mut Run, consumer: &str) {
    let messages = steps(consumer, "attempts");
    run.plan(&messages[1], "raise", 2);
    run.deliver(&messages);
    run.settle(consumer);
    let attempts: Vec<i32> = run.value("SELECT array_agg(attempts ORDER BY id) FROM effect");
    assert_eq!(attempts, [0, 2, 0]);
    run.expect_effects(&messages);
}

pub fn passes_a_polled_message_on(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "passed-on");
    let copy = Message {
        consumer: format!("other.{consumer}"),
        ..message.clone()
    };
    run.plan(&message, "pass_on", 1);
    run.put(&message);
    run.expect(consumer, &[message]);
    run.expect_calls(1);
    run.expect(&copy.consumer, slice::from_ref(&copy));
}

pub fn put(run: &mut Run, consumer: &str) {
    let messages = steps(consumer, "put").map(|it| Message {
        headers: Some(r#"{"source": "webhook"}"#.into()),
        ..it
    });
    let invalid = Message {
        id: None,
        ..steps(consumer, "put-invalid")[0].clone()
    };
    run.insist("put", &invalid);
    for step in [0, 1, 0, 2] {
        run.insist("put", &messages[step]);
    }
    run.expect_effects(&[]);
    run.expect(consumer, &messages);
    run.resolve_dead_letter(&invalid, "id must not be", "inbox_skip");
}

/// The take waits for another delivery, and gets the same SQLSTATE as from `statement_timeout`.
pub fn cancelled_take(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "cancelled");
    let (mut rival, mut observer) = (run.database.observer(), run.database.observer());
    rival.batch_execute("BEGIN").unwrap();
    let take = "SELECT inbox.inbox_take($1, $2::text, $3::text, NULL)";
    rival
        .execute(take, &[&consumer, &message.id, &message.context])
        .unwrap();
    let canceller = thread::spawn(move || {
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity
                      WHERE datname = current_database() AND usename = 'service' AND wait_event_type = 'Lock'";
        wait_for("the take to wait", || {
            observer.query_opt(cancel, &[]).unwrap()
        });
        rival.batch_execute("ROLLBACK").unwrap();
    });
    run.deliver(slice::from_ref(&message));
    canceller.join().unwrap();
    assert_eq!(
        run.value::<i32>("SELECT attempts FROM inbox.inbox_messages"),
        0
    );
    run.expect(consumer, &[message]);
}
