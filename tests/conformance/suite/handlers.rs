//! The cases for handlers that do not simply return or throw.

use std::slice;

use crate::{
    cases::{expect_lost_connection, recover},
    message::steps,
    run::Run,
};

pub fn silent_rollback(run: &mut Run, consumer: &str) {
    recover(run, consumer, "abort", 2);
}

pub fn callback_swallows_an_error(run: &mut Run, consumer: &str) {
    recover(run, consumer, "before_commit", 2);
}

pub fn panic(run: &mut Run, consumer: &str) {
    recover(run, consumer, "panic", 2);
}

/// The client may refuse such a handler, or record a failure.
pub fn body_has_not_run(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "lazy-handler");
    let answer = run.answer("deliver_lazy", &message);
    assert!(
        answer.starts_with("error") || answer == "ok retry",
        "a handler that has not run was answered with `{answer}`"
    );
    run.deliver(slice::from_ref(&message));
    run.expect(consumer, &[message]);
    recover(run, consumer, "lazy", 2);
}

/// It is used after a commit or a rollback, and then while the next message has its transaction.
pub fn kept_connection(run: &mut Run, consumer: &str) {
    for fault in ["none", "raise"] {
        let [keeper, ..] = steps(consumer, &format!("keeper-{fault}"));
        let [next, ..] = steps(consumer, &format!("next-{fault}"));
        run.plan(&keeper, fault, 1);
        run.deliver(slice::from_ref(&keeper));
        let answer = run.answer("late", &keeper);
        assert!(
            answer.starts_with("error"),
            "a handler's connection still works after its end"
        );
        run.plan(&next, "late", 1);
        run.expect_outcome("deliver", &next, "processed");
        run.expect(consumer, &[keeper, next]);
    }
}

pub fn branches_outlive_the_handler(run: &mut Run, consumer: &str) {
    let (messages, others) = (steps(consumer, "parallel"), steps(consumer, "beside"));
    run.plan(&messages[0], "parallel", 1);
    run.deliver(&[&messages[..], &others].concat());
    run.driver.process.has_logged("a branch has ended", 2);
    run.expect(consumer, &[messages, others].concat());
}

/// Unless the failure is recorded, the broker repeats this message for ever.
pub fn always_loses_its_connection(run: &mut Run, consumer: &str) {
    let [message, ..] = steps(consumer, "always-disconnected");
    run.plan(&message, "disconnect", i32::MAX);
    run.deliver(slice::from_ref(&message));
    expect_lost_connection(run);
    run.demand(
        "a handler that loses its connection must use an attempt",
        "SELECT attempts = 1 FROM inbox.inbox_messages",
    );
    run.expect_calls(1);
    run.plan(&message, "none", 0);
    run.expect(consumer, &[message]);
}
