//! The cases for batches. Each uses a new consumer, whose first four messages start as a batch.
//!
//! A busy machine can make any handler slow, which rightly fails its batch. A case that needs a whole batch therefore
//! repeats until it has had one.

use std::thread;

use inbox_test_support::wait_for;

use crate::{
    contention::Rival,
    driver::{Example, Trait},
    message::{Message, line, step},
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

/// Plays rounds with a new name each, until one returns true.
fn repeat_until(what: &str, name: &str, mut round: impl FnMut(&str) -> bool) {
    let mut numbers = 0..;
    wait_for(what, || {
        round(&format!("{name}-{}", numbers.next()?)).then_some(())
    });
}

/// Returns how many effects each transaction has had, in their order.
fn transaction_sizes(run: &mut Run) -> Vec<i64> {
    run.value("SELECT ARRAY(SELECT count(*) FROM effect GROUP BY transaction ORDER BY min(entry))")
}

fn largest_transaction(run: &mut Run) -> i64 {
    transaction_sizes(run).into_iter().max().unwrap_or(0)
}

pub fn messages_share_a_transaction_in_order(run: &mut Run, kind: &str) {
    repeat_until("three effects in one transaction", "shared", |name| {
        let messages = for_new_consumer(kind, name, 3);
        let outcomes = run.deliver_batch(&[2, 0, 2, 1].map(|it| messages[it].clone()));
        assert_eq!(outcomes, [PROCESSED, PROCESSED, "not_taken", PROCESSED]);
        let order: Vec<String> = run.value("SELECT array_agg(id ORDER BY entry) FROM effect");
        assert_eq!(order, [3, 1, 2].map(|it| format!("{name}/{it}")));
        let is_shared = transaction_sizes(run) == [3];
        run.expect_effects(&messages);
        is_shared
    });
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
        let what = format!("a batch in which `{fault}` uses no attempt");
        repeat_until(&what, &format!("once-{fault}"), |name| {
            let messages = for_new_consumer(kind, name, 4);
            run.plan(&messages[2], fault, 1);
            let is_unrecorded = run.deliver_batch(&messages) == [PROCESSED; 4];
            run.execute("SELECT inbox.inbox_retry(id) FROM inbox.inbox_messages");
            run.expect(&messages[0].consumer, &messages);
            is_unrecorded
        });
    }
}

/// Returns the outcome of a message whose handler has this fault.
fn outcome_after(run: &Run, fault: &str) -> &'static str {
    let is_final = ["commit", "rollback"].contains(&fault) && run.example.has(Trait::RawConnection);
    if is_final { "dead_letter" } else { "retry" }
}

const FORGIVE: &str =
    "DELETE FROM fault; SELECT inbox.inbox_retry(id) FROM inbox.inbox_dead_letters";

/// After `swallow` the next handler fails, and after `deferred` the COMMIT.
pub fn only_the_guilty_message_fails(run: &mut Run, kind: &str) {
    for fault in ["raise", "swallow", "deferred", "commit", "rollback"] {
        let messages = for_new_consumer(kind, &format!("guilty-{fault}"), 4);
        run.plan(&messages[1], fault, i32::MAX);
        let outcomes = run.deliver_batch(&messages);
        let expected = [PROCESSED, outcome_after(run, fault), PROCESSED, PROCESSED];
        assert_eq!(outcomes, expected, "{fault}");
        let attempts: i32 = run.value("SELECT attempts FROM inbox.inbox_messages");
        assert_eq!(attempts, 1, "attempts after {fault}");
        run.execute(FORGIVE);
        run.expect(&messages[0].consumer, &messages);
    }
}

/// After the ROLLBACK, the next handler would write outside the inbox's transaction, and its COMMIT would keep that.
pub fn no_handler_runs_after_the_transaction_has_ended(run: &mut Run, kind: &str) {
    let messages = for_new_consumer(kind, "ended", 4);
    run.plan(&messages[1], "rollback", i32::MAX);
    run.plan_always(&messages[2], "commit");
    let outcomes = run.deliver_batch(&messages);
    let failed = outcome_after(run, "rollback");
    assert_eq!(outcomes, [PROCESSED, failed, failed, PROCESSED]);
    if run.example.has(Trait::RawConnection) {
        run.expect_calls(2);
    }
    run.execute(FORGIVE);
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

/// In a batch, the update meets the `lock_timeout`, and nobody but its own code sees that error.
pub fn a_swallowed_lock_timeout_loses_no_write(run: &mut Run, kind: &str) {
    for fault in ["contended_caught", "contended_at_commit"] {
        let messages = for_new_consumer(kind, fault, 4);
        run.plan(&messages[0], fault, i32::MAX);
        let _rival = Rival::start(&run.database);
        assert_eq!(run.deliver_batch(&messages), [PROCESSED; 4], "{fault}");
        let total: i32 = run.value("SELECT n FROM total");
        assert_eq!(total, 1, "updates of a processed message with `{fault}`");
        run.expect_effects(&messages);
    }
}

/// The slow handler runs twice, and the last one only once, because the batch has ended before it.
pub fn the_first_slow_handler_ends_its_batch(run: &mut Run, kind: &str) {
    let messages = for_new_consumer(kind, "slow-handler", 4);
    run.plan(&messages[0], "slow", i32::MAX);
    run.plan_always(&messages[3], "none");
    assert_eq!(run.deliver_batch(&messages), [PROCESSED; 4]);
    assert_eq!(transaction_sizes(run), [1; 4]);
    run.expect_calls(3);
    run.expect_effects(&messages);
}

/// The server ends a batch whose handler waits outside of it, for example for one of the batch's own locks.
///
/// No handler has to be fast for this case: a sequence keeps what the first one has seen even if its batch rolls back,
/// and a batch of duplicates commits without any.
pub fn a_batch_cannot_stay_idle(example: Example, edition: Edition) {
    let run = &mut Run::with(edition.database(), example, BATCHES);
    run.execute(
        "CREATE SEQUENCE idle_ms MINVALUE -1;
         CREATE FUNCTION note_idle_limit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             PERFORM setval('idle_ms', (extract(epoch FROM NEW.idle_limit::interval) * 1000)::bigint);
             RETURN NULL;
         END $$;
         CREATE TRIGGER note_idle_limit AFTER INSERT ON effect
             FOR EACH ROW WHEN (NEW.limits LIKE '% 20ms') EXECUTE FUNCTION note_idle_limit()",
    );
    let role = format!("ALTER ROLE service IN DATABASE {}", run.database.name());
    for (own, in_a_batch) in [("0", 2000), ("1min", 2000), ("1900ms", 1900)] {
        run.insist("drain", &first("none"));
        run.execute(&format!(
            "{role} SET idle_in_transaction_session_timeout = '{own}'; SELECT setval('idle_ms', -1)"
        ));
        run.kill_connections();
        // Its pool can still have dead connections.
        repeat_until("a batch to begin", &format!("idle-{own}"), |name| {
            let messages = for_new_consumer("plain", name, 4);
            messages.iter().for_each(|it| run.insist("queue", it));
            run.answer("deliver_batch", &messages[0]);
            run.deliver(&messages);
            run.expect(&messages[0].consumer, &messages);
            run.holds("SELECT last_value >= 0 FROM idle_ms")
        });
        let limit: i64 = run.value("SELECT last_value FROM idle_ms");
        assert_eq!(limit, in_a_batch, "a batch's limit, if the role has {own}");

        let messages = for_new_consumer("plain", &format!("after-{own}"), 2);
        run.deliver(&messages[..1]);
        (0..4).for_each(|_| run.insist("queue", &messages[0]));
        run.answer("deliver_batch", &messages[0]);
        run.deliver(&messages[1..]);
        run.settle(&messages[0].consumer);
        run.demand(
            "the limit must end with its batch",
            &format!("SELECT bool_and(idle_limit = '{own}') FROM effect"),
        );
        run.expect_effects(&messages);
    }
}

/// These messages are early, so no handler runs, and only their size can keep them apart.
pub fn a_batch_has_a_limit_in_bytes(run: &mut Run, _: &str) {
    run.execute(
        "CREATE TABLE writer (transaction xid8);
         CREATE FUNCTION note_writer() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
             AS 'BEGIN INSERT INTO public.writer VALUES (pg_current_xact_id()); RETURN NULL; END';
         CREATE TRIGGER note_writer AFTER INSERT ON inbox.sequenced_message
             FOR EACH ROW EXECUTE FUNCTION note_writer()",
    );
    for (size, transactions) in [(1, 1), (1_100_000, 4)] {
        let consumer = format!("bytes-{size}");
        run.execute(&format!(
            "SELECT inbox.inbox_declare_sequence('{consumer}', ordering => 'position')"
        ));
        let messages = [2, 3, 4, 5].map(|position| Message {
            position: Some(position),
            payload: Some(vec![b'x'; size]),
            ..step(&consumer, "early", position)
        });
        assert_eq!(run.deliver_batch(&messages), ["not_taken"; 4]);
        let found: i64 = run.value("SELECT count(DISTINCT transaction) FROM writer");
        assert_eq!(
            found, transactions,
            "transactions for four payloads of {size} bytes"
        );
        run.execute("SELECT inbox.inbox_reset(); DELETE FROM writer");
    }
    run.execute("DROP FUNCTION note_writer CASCADE");
}

pub fn few_messages_go_one_by_one(run: &mut Run, kind: &str) {
    let messages = for_new_consumer(kind, "few", 3);
    assert_eq!(run.deliver_batch(&messages), [PROCESSED; 3]);
    assert_eq!(transaction_sizes(run), [1, 1, 1]);
    run.expect_effects(&messages);
}

pub fn the_size_shrinks_after_a_slow_batch_or_a_failure(run: &mut Run, kind: &str) {
    repeat_until("a slow batch", "slow", |name| {
        let slow = for_new_consumer(kind, name, 8);
        run.plan(&slow[0], "slow_at_commit", 1);
        run.deliver_batch(&slow[..4]);
        run.deliver_batch(&slow[4..]);
        let sizes = transaction_sizes(run);
        assert!(sizes.ends_with(&[1; 4]), "after a slow batch: {sizes:?}");
        run.expect_effects(&slow);
        sizes[0] == 4
    });

    let failing = for_new_consumer(kind, "failing", 8);
    run.plan(&failing[0], "sql_error", 1);
    run.deliver_batch(&failing[..4]);
    run.deliver_batch(&failing[4..]);
    assert_eq!(transaction_sizes(run), [1; 8], "after a failed batch");
    run.expect_effects(&failing);
}

pub fn the_size_grows(example: Example, edition: Edition) {
    let run = &mut Run::with(edition.database(), example, BATCHES);
    repeat_until("a batch of more than four", "round", |name| {
        let messages = for_new_consumer("plain", name, 12);
        run.deliver_batch(&messages);
        let has_grown = largest_transaction(run) > 4;
        run.expect_effects(&messages);
        has_grown
    });
}

/// The handler fails whenever it shares its transaction. Each such batch leaves a gap in the entries.
pub fn batches_that_keep_failing_are_seldom_tried(example: Example, edition: Edition) {
    const WARNING: &str = "batches keep failing";
    let run = &mut Run::with(edition.database(), example, BATCHES);
    run.execute("CREATE UNIQUE INDEX ON effect (transaction)");
    repeat_until("a warning that batches keep failing", "unfit", |name| {
        run.deliver_batch(&line("plain", name, 40));
        run.driver.process.log().contains(WARNING)
    });
    let gaps = "SELECT max(entry) - count(*) FROM effect";
    let before: i64 = run.value(gaps);
    run.deliver_batch(&line("plain", "later", 300));
    assert_eq!(run.value::<i64>(gaps), before, "it has tried another batch");
    assert_eq!(run.driver.process.log().matches(WARNING).count(), 1);
}

/// Lets the workers drain lines until they do so in batches.
fn drain_a_hot_context(run: &mut Run, name: &str) {
    repeat_until("a hot context to drain in batches", name, |name| {
        let messages = line(CONSUMER, name, 40);
        store(run, &messages, 0);
        until(run, "SELECT count(*) = 40 FROM effect");
        let has_batches = largest_transaction(run) >= 4;
        run.expect_effects(&messages);
        has_batches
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
