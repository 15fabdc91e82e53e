//! The cases in which a `concurrency` of 16 meets too few connections, or SERIALIZABLE. The driver's pool has 10.

use crate::{
    bulk::expect_in_turn,
    complete::now,
    concurrency::{CONCURRENCY, begin_call, expect_outcomes},
    driver::Example,
    message::{Message, line},
    run::Run,
    server::{Edition, cluster},
    work::{self, CONSUMER, HANDLERS, first, store, until, until_waiting},
};

const SIXTEEN: (&str, &str) = (CONCURRENCY, "16");
pub const PERMITS: usize = 9;
const PROCESSED: &str = "processed";

/// The advisory lock for which the fault `lock_a` waits.
const LOCK_A: i32 = 11;

fn crowd(name: &str) -> [Message; 20] {
    std::array::from_fn(|it| first(&format!("{name}-{it}")))
}

/// The workers of one consumer and the tasks of another all need a second connection at the same moment.
fn one_connection_stays_free(run: &mut Run) {
    let (stored, delivered) = (["x", "y", "z"].map(first), line("plain", "borrower", 20));
    stored
        .iter()
        .chain(&delivered)
        .for_each(|it| run.plan_always(it, "borrow"));
    run.execute(&format!("SELECT pg_advisory_lock({HANDLERS})"));
    store(run, &stored, 0);
    until_waiting(run, HANDLERS, stored.len());
    begin_call(run, &delivered, &[]);
    work::unlock(run, HANDLERS); // `begin_call` has taken the lock a second time
    until_waiting(run, HANDLERS, PERMITS);
    expect_outcomes(run, &[PROCESSED; 20]);
    work::expect(run, &[&stored[..], &delivered].concat());
}

fn a_worker_without_a_permit_leases_nothing(run: &mut Run) {
    let (delivered, stored) = (crowd("holder"), line(CONSUMER, "stored", 3));
    begin_call(run, &delivered, &Vec::from_iter(&delivered));
    until_waiting(run, HANDLERS, PERMITS);
    store(run, &stored, 0);
    let start = now(run);
    until(run, &format!("now() > timestamptz '{start}' + '1 s'"));
    run.demand(
        "for ten poll intervals, the workers must wait for a permit without a lease",
        "SELECT count(*) = 3 AND count(leased_until) = 0 FROM inbox.inbox_messages",
    );
    expect_outcomes(run, &[PROCESSED; 20]);
    work::expect(run, &[&delivered[..], &stored].concat());
}

/// The tasks hold all permits, and only one of them gets on. A worker must not have to wait for the end of its context.
fn a_permit_lasts_for_one_transaction(run: &mut Run) {
    let (held, long) = (&crowd("held")[1..PERMITS], line(CONSUMER, "long", 60));
    let (delivered, stored) = ([held, &long].concat(), [first("quick")]);
    run.plan_always(&long[0], "lock_a");
    run.execute(&format!("SELECT pg_advisory_lock({LOCK_A})"));
    begin_call(run, &delivered, &Vec::from_iter(held));
    until_waiting(run, HANDLERS, held.len());
    until_waiting(run, LOCK_A, 1);
    store(run, &stored, 0);
    // The suite cannot see when a worker asks for a permit, so the long context gives it many chances.
    run.slow_down_transactions(0.2);
    work::unlock(run, LOCK_A);
    until(run, "EXISTS (SELECT FROM effect WHERE context = 'quick')");
    run.demand(
        "a worker must get its turn between two messages of a context",
        "SELECT (SELECT context FROM effect ORDER BY entry OFFSET 60 LIMIT 1) IS DISTINCT FROM 'quick'",
    );
    run.execute("DELETE FROM slowness");
    expect_outcomes(run, &vec![PROCESSED; delivered.len()]);
    work::expect(run, &[&delivered[..], &stored].concat());
}

/// Three consumers have nine workers, one for each permit, and each has a message that hangs.
fn workers_leave_a_permit_to_the_reader(run: &mut Run) {
    let mut stored = Vec::from(["p", "q", "r"].map(first));
    for consumer in ["second.plain", "third.plain"] {
        let messages = line(consumer, consumer, work::CONCURRENCY);
        run.insist("work", &messages[0]);
        stored.extend(messages);
    }
    stored.iter().for_each(|it| run.plan_always(it, "hang"));
    run.execute(&format!("SELECT pg_advisory_lock({HANDLERS})"));
    store(run, &stored, 0);
    until_waiting(run, HANDLERS, PERMITS - 1);
    let delivered = line("plain", "reader", 5);
    assert_eq!(run.deliver_batch(&delivered), [PROCESSED; 5]);
    run.demand(
        "the last worker must wait",
        &work::are_waiting(HANDLERS, PERMITS - 1),
    );
    work::unlock(run, HANDLERS);
    work::expect(run, &[stored, delivered].concat());
}

pub fn a_small_pool_is_only_slower(example: Example, edition: Edition) {
    let variables = [
        SIXTEEN,
        ("INBOX_LEASE", "120"),
        ("INBOX_POLL_INTERVAL", "0.1"),
    ];
    let run = &mut Run::with_all(edition.database(), example, &variables);
    work::start(run, "work");
    one_connection_stays_free(run);
    a_worker_without_a_permit_leases_nothing(run);
    a_permit_lasts_for_one_transaction(run);
    workers_leave_a_permit_to_the_reader(run);
}

/// The suite's own session counts towards the limit.
pub fn a_full_server_is_only_slower(example: Example, edition: Edition) {
    let database = edition.database();
    database.execute(&format!(
        "ALTER DATABASE {} CONNECTION LIMIT 6",
        database.name()
    ));
    let run = &mut Run::with(database, example, SIXTEEN);
    // Sessions that log in at the same moment count each other, and can all be refused.
    run.insist("drain", &first("none"));
    run.slow_down_transactions(0.05);
    for name in ["first", "second"] {
        let messages = crowd(name);
        assert_eq!(run.deliver_batch(&messages), [PROCESSED; 20]);
        run.expect_effects(&messages);
    }
}

/// Tasks would begin with the longest context, and would not wait for the slow transactions of the others.
pub fn serializable_runs_in_turn(example: Example, edition: Edition) {
    let variables = [SIXTEEN, ("INBOX_ISOLATION", "serializable")];
    let run = &mut Run::with_all(edition.database(), example, &variables);
    run.slow_down_transactions(0.05);
    let messages = [line(CONSUMER, "short", 3), line(CONSUMER, "long", 4)].concat();
    assert_eq!(run.deliver_batch(&messages), [PROCESSED; 7]);
    expect_in_turn(run, &messages);
}

/// The trigger stands for the other transactions with which a recording at the role's level would conflict.
pub fn failures_are_recorded_at_read_committed(example: Example, edition: Edition) {
    let database = edition.database();
    database.execute(&format!(
        "ALTER ROLE service IN DATABASE {} SET default_transaction_isolation = serializable;
         CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE serialization_failure; END';
         CREATE TRIGGER conflict AFTER INSERT OR UPDATE ON inbox.sequenced_message FOR EACH ROW
             WHEN (NEW.next_attempt_at IS NOT NULL AND current_setting('transaction_isolation') <> 'read committed')
             EXECUTE FUNCTION conflict()",
        database.name()
    ));
    let run = &mut Run::on(database, example, cluster().port());
    for (fault, outcome) in [("raise", "retry"), ("postpone", "postponed")] {
        run.plan(&first(fault), fault, 1);
        run.expect_outcome("deliver", &first(fault), outcome);
    }
}
