//! The cases in which more calls run at once than the pool has permits, as in a web server.

use std::{net::TcpListener, panic::resume_unwind, thread};

use crate::{
    complete::now,
    concurrency::CONCURRENCY,
    driver::Example,
    message::{Message, line},
    pools::PERMITS,
    run::Run,
    server::Edition,
    work::{self, HANDLERS, first, until, until_waiting},
};

const CALLERS: usize = 60;
const FOUR: (&str, &str) = (CONCURRENCY, "4");
const SECOND_OF_LEASE: (&str, &str) = ("INBOX_LEASE", "1");
const HOUR_OF_LEASE: (&str, &str) = ("INBOX_LEASE", "3600");
const NO_PERMIT: &str = "has got no permit for the pool";
const WITHOUT_PERMIT: &str = "goes on without a permit";

fn crowd(name: &str, callers: usize) -> Vec<Message> {
    Vec::from_iter((0..callers).map(|it| first(&format!("{name}-{it}"))))
}

fn call_batch(run: &mut Run, messages: &[Message]) {
    messages.iter().for_each(|it| run.insist("queue", it));
    run.insist("call_batch", &messages[0]);
}

/// Gives each permit to a handler, which waits until the suite unlocks `HANDLERS`.
fn hold_all_permits(run: &mut Run, fault: &str) -> Vec<Message> {
    let holders = crowd("holder", PERMITS);
    run.execute(&format!("SELECT pg_advisory_lock({HANDLERS})"));
    holders.iter().for_each(|it| run.plan_always(it, fault));
    holders.iter().for_each(|it| run.insist("call", it));
    until_waiting(run, HANDLERS, PERMITS);
    holders
}

#[track_caller]
fn expect_successes(run: &mut Run, calls: usize, messages: &[Message]) {
    let log = run.driver.process.log_with_times("a call has ", calls);
    assert_eq!(log.matches("a call has returned").count(), calls);
    run.expect_effects(messages);
}

/// The server accepts connections, and never answers. Nine at a time, the calls would need seven timeouts of the pool.
fn an_outage_ends_all_calls(example: Example, edition: Edition, call: fn(&mut Run, &[Message])) {
    let silent = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = silent.local_addr().unwrap().port().to_string();
    let variables = [
        FOUR,
        HOUR_OF_LEASE,
        ("PGPORT", &port),
        ("INBOX_POOL_TIMEOUT", "5"),
    ];
    let run = &mut Run::with_all(edition.database(), example, &variables);
    crowd("refused", 2 * CALLERS)
        .chunks(2)
        .for_each(|it| call(run, it));
    let log = run
        .driver
        .process
        .log_with_times("a call has failed", CALLERS);
    assert!(
        log.contains(NO_PERMIT),
        "the calls have waited for each other's timeouts"
    );
}

/// The handlers end only after a call of another consumer, as if they waited for its thread. A crowd is ahead of it.
fn handlers_can_wait_for_a_call(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[FOUR, SECOND_OF_LEASE]);
    let (holders, ahead) = (hold_all_permits(run, "hang"), crowd("ahead", 12));
    ahead.iter().for_each(|it| run.insist("call", it));
    let awaited = line("plain", "awaited", 1);
    run.insist("call", &awaited[0]);
    expect_successes(run, 1, &awaited);
    work::unlock(run, HANDLERS);
    expect_successes(run, 1 + PERMITS + ahead.len(), &[holders, ahead].concat());
}

/// Two consumers may go on without a permit, but only one connection is free.
fn one_call_at_a_time_has_no_permit(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[FOUR, SECOND_OF_LEASE]);
    let holders = hold_all_permits(run, "hang");
    let others = [line("plain", "one", 1), line("other.plain", "two", 1)].concat();
    others.iter().for_each(|it| run.plan_always(it, "hang"));
    others.iter().for_each(|it| run.insist("call", it));
    until_waiting(run, HANDLERS, PERMITS + 1);
    let start = now(run);
    until(run, &format!("now() > timestamptz '{start}' + '2 s'"));
    assert_eq!(run.driver.process.log().matches(WITHOUT_PERMIT).count(), 1);
    work::unlock(run, HANDLERS);
    expect_successes(run, PERMITS + 2, &[holders, others].concat());
}

/// A lock holds the handlers for longer than their lease plus 10 seconds. The database is healthy, so no call may fail.
/// Nor may one take the free connection: they wait behind their own consumer, or have tasks.
fn calls_outlast_a_long_lock(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[FOUR, SECOND_OF_LEASE]);
    let holders = hold_all_permits(run, "hang");
    let (single, batch) = (crowd("single", 1), line("plain", "batch", 4));
    run.insist("call", &single[0]);
    call_batch(run, &batch);
    let start = now(run);
    until(run, &format!("now() > timestamptz '{start}' + '14 s'"));
    run.expect_effects(&[]);
    work::unlock(run, HANDLERS);
    expect_successes(run, PERMITS + 2, &[holders, single, batch].concat());
}

/// The last calls wait for 12 seconds, while those before them succeed.
fn a_long_queue_is_no_stall(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[FOUR, SECOND_OF_LEASE]);
    run.slow_down_transactions(2.0);
    let messages = crowd("queued", CALLERS);
    messages.iter().for_each(|it| run.insist("call", it));
    expect_successes(run, CALLERS, &messages);
}

/// A lock holds the handlers for 12 seconds, which is within their lease, and then they all need a second connection.
/// Calls of their own consumer and of another one wait meanwhile.
fn slow_handlers_keep_the_free_connection(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[FOUR, HOUR_OF_LEASE]);
    let holders = hold_all_permits(run, "borrow");
    let singles = [crowd("single", 12), line("other.plain", "other", 1)].concat();
    let batch = line("plain", "batch", 4);
    [&singles[..], &batch]
        .concat()
        .iter()
        .for_each(|it| run.plan_always(it, "borrow"));
    singles.iter().for_each(|it| run.insist("call", it));
    call_batch(run, &batch);
    let start = now(run);
    until(run, &format!("now() > timestamptz '{start}' + '12 s'"));
    run.demand(
        "the last connection must stay free",
        &work::are_waiting(HANDLERS, PERMITS),
    );
    work::unlock(run, HANDLERS);
    expect_successes(
        run,
        PERMITS + singles.len() + 1,
        &[holders, singles, batch].concat(),
    );
}

/// Each part mostly waits for the limit, so they run at once.
pub fn a_call_waits_for_its_permit_unless_there_is_an_outage(example: Example, edition: Edition) {
    let parts: [fn(Example, Edition); 7] = [
        |example, edition| {
            an_outage_ends_all_calls(example, edition, |run, it| run.insist("call", &it[0]))
        },
        |example, edition| an_outage_ends_all_calls(example, edition, call_batch),
        handlers_can_wait_for_a_call,
        one_call_at_a_time_has_no_permit,
        a_long_queue_is_no_stall,
        slow_handlers_keep_the_free_connection,
        calls_outlast_a_long_lock,
    ];
    thread::scope(|scope| {
        for part in parts.map(|part| scope.spawn(move || part(example, edition))) {
            part.join().unwrap_or_else(|failure| resume_unwind(failure));
        }
    });
}
