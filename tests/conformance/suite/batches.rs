//! The cases for batches. Each uses a new consumer, whose first four messages share a transaction on any machine.

use std::thread;

use inbox_test_support::wait_for;

use crate::{
    driver::Example,
    message::{Message, line},
    run::Run,
    server::Edition,
    work::{self, CONSUMER, HANDLERS, first, store, until, until_waiting},
};

/// The variable that gives the driver's consumers a `batch_size`.
pub const BATCHES: (&str, &str) = ("INBOX_BATCH_SIZE", "50");

const PROCESSED: &str = "processed";

/// Returns messages for a consumer of this kind that the driver has not seen yet.
fn for_new_consumer(kind: &str, name: &str, count: usize) -> Vec<Message> {
    line(&format!("{name}.{kind}"), name, count)
}

/// Returns how many effects each transaction has had, in their order.
fn transaction_sizes(run: &mut Run) -> Vec<i64> {
    run.value("SELECT ARRAY(SELECT count(*) FROM effect GROUP BY transaction ORDER BY min(entry))")
}

fn largest_transaction(run: &mut Run) -> i64 {
    transaction_sizes(run).into_iter().max().unwrap_or(0)
}

pub fn messages_share_a_transaction_in_order(run: &mut Run, kind: &str) {
    let messages = for_new_consumer(kind, "shared", 3);
    let outcomes = run.deliver_batch(&[2, 0, 2, 1].map(|it| messages[it].clone()));
    assert_eq!(outcomes, [PROCESSED, PROCESSED, "not_taken", PROCESSED]);
    assert_eq!(transaction_sizes(run), [3], "effects in each transaction");
    let order: Vec<String> = run.value("SELECT array_agg(id ORDER BY entry) FROM effect");
    assert_eq!(order, ["shared/3", "shared/1", "shared/2"]);
    run.expect_effects(&messages);
}

/// The second handler writes through the connection of the first.
pub fn each_connection_is_revoked_when_its_handler_ends(run: &mut Run, kind: &str) {
    let messages = for_new_consumer(kind, "revoked", 4);
    run.plan(&messages[1], "late", i32::MAX);
    assert_eq!(run.deliver_batch(&messages), [PROCESSED; 4]);
    run.expect_effects(&messages);
}

/// A message that fails only in the batch uses no attempt.
pub fn a_failure_is_not_recorded_from_a_batch(run: &mut Run, kind: &str) {
    for fault in ["raise", "sql_error", "deferred", "swallow", "permanent"] {
        let messages = for_new_consumer(kind, &format!("once-{fault}"), 4);
        run.plan(&messages[2], fault, 1);
        assert_eq!(run.deliver_batch(&messages), [PROCESSED; 4], "{fault}");
        run.expect_effects(&messages);
    }
}

/// After `swallow` the next handler fails, and after `deferred` the COMMIT.
pub fn only_the_guilty_message_fails(run: &mut Run, kind: &str) {
    for fault in ["raise", "swallow", "deferred", "commit", "rollback"] {
        let messages = for_new_consumer(kind, &format!("guilty-{fault}"), 4);
        run.plan(&messages[1], fault, i32::MAX);
        let outcomes = run.deliver_batch(&messages);
        let expected = [PROCESSED, "retry", PROCESSED, PROCESSED];
        assert_eq!(outcomes, expected, "{fault}");
        let attempts: i32 = run.value("SELECT attempts FROM inbox.inbox_messages");
        assert_eq!(attempts, 1, "attempts after {fault}");
        run.execute("DELETE FROM fault");
        run.expect(&messages[0].consumer, &messages);
    }
}

/// After the ROLLBACK, the next handler would write outside the inbox's transaction, and its COMMIT would keep that.
pub fn no_handler_runs_after_the_transaction_has_ended(run: &mut Run, kind: &str) {
    let messages = for_new_consumer(kind, "ended", 4);
    run.plan(&messages[1], "rollback", i32::MAX);
    run.plan_always(&messages[2], "commit");
    let outcomes = run.deliver_batch(&messages);
    assert_eq!(outcomes, [PROCESSED, "retry", "retry", PROCESSED]);
    run.execute("DELETE FROM fault");
    run.expect(&messages[0].consumer, &messages);
}

/// The third handler needs a lock, which is released only when the first two have committed.
pub fn a_batch_does_not_wait_for_a_lock(run: &mut Run, kind: &str) {
    let messages = for_new_consumer(kind, "locked", 4);
    run.plan(&messages[2], "hang", i32::MAX);
    let mut holder = run.database.observer();
    holder
        .batch_execute(&format!("SELECT pg_advisory_lock({HANDLERS})"))
        .unwrap();
    let holder = thread::spawn(move || {
        // By itself, the message waits for as long as it takes.
        let waits_alone = "SELECT FROM pg_stat_activity
            WHERE datname = current_database() AND wait_event = 'advisory' AND query_start < now() - interval '0.2 s'
              AND (SELECT count(*) FROM effect) = 2";
        wait_for("the batch to give way", || {
            holder.query_opt(waits_alone, &[]).unwrap()
        });
    });
    assert_eq!(run.deliver_batch(&messages), [PROCESSED; 4]);
    holder.join().unwrap();
    run.expect_effects(&messages);
}

pub fn few_messages_go_one_by_one(run: &mut Run, kind: &str) {
    let messages = for_new_consumer(kind, "few", 3);
    assert_eq!(run.deliver_batch(&messages), [PROCESSED; 3]);
    assert_eq!(transaction_sizes(run), [1, 1, 1]);
    run.expect_effects(&messages);
}

pub fn the_size_shrinks_after_a_slow_batch_or_a_failure(run: &mut Run, kind: &str) {
    let slow = for_new_consumer(kind, "slow", 8);
    run.slow_down_transactions(0.3);
    run.deliver_batch(&slow[..4]);
    run.slow_down_transactions(0.0);
    run.deliver_batch(&slow[4..]);
    assert_eq!(transaction_sizes(run), [4, 1, 1, 1, 1], "a slow batch");
    run.expect_effects(&slow);

    let failing = for_new_consumer(kind, "failing", 8);
    run.plan(&failing[0], "deferred", 1);
    run.deliver_batch(&failing[..4]);
    run.deliver_batch(&failing[4..]);
    assert_eq!(transaction_sizes(run), [1; 8], "after a failed batch");
    run.expect_effects(&failing);
}

/// A slow machine needs more rounds.
pub fn the_size_grows(example: Example, edition: Edition) {
    let run = &mut Run::with(edition.database(), example, BATCHES);
    let mut rounds = 0..;
    wait_for("a batch of more than four", || {
        let messages = line("plain", &format!("round-{}", rounds.next()?), 12);
        run.deliver_batch(&messages);
        let has_grown = largest_transaction(run) > 4;
        run.expect_effects(&messages);
        has_grown.then_some(())
    });
}

/// Lets the workers drain lines until they do so in batches. A slow machine needs more rounds.
fn drain_a_hot_context(run: &mut Run, name: &str) {
    let mut rounds = 0..;
    wait_for("a hot context to drain in batches", || {
        let messages = line(CONSUMER, &format!("{name}-{}", rounds.next()?), 40);
        store(run, &messages, 0);
        until(run, "SELECT count(*) = 40 FROM effect");
        let has_batches = largest_transaction(run) >= 4;
        run.expect_effects(&messages);
        has_batches.then_some(())
    });
}

pub fn workers_use_batches(example: Example, edition: Edition) {
    let run = &mut Run::with(edition.database(), example, BATCHES);
    work::start(run, "work");
    drain_a_hot_context(run, "hot");

    let suspects = ["s1", "s2", "s3", "s4"].map(first);
    store(run, &suspects, 1);
    until(run, "SELECT count(*) = 4 FROM effect");
    assert_eq!(transaction_sizes(run), [1; 4], "suspects are in a batch");
    run.expect_effects(&suspects);

    let slow = ["slow-1", "slow-2", "slow-3"].map(first);
    work::hang(run, &slow);
    store(run, &slow, 0);
    until_waiting(run, HANDLERS, 3);
    work::unlock(run, HANDLERS);
    work::expect(run, &slow);

    drain_a_hot_context(run, "hot-again");
    let broken = line(CONSUMER, "broken", 8);
    run.plan(&broken[2], "raise", i32::MAX);
    store(run, &broken, 0);
    until(run, "SELECT max(attempts) = 1 FROM inbox.inbox_messages");
    run.expect_effects(&broken[..2]);
    until(
        run,
        "SELECT count(leased_until) = 0 FROM inbox.sequenced_message",
    );
    run.execute("DELETE FROM fault");
    work::expect(run, &broken[2..]);
}
