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
    work::{self, CONSUMER, HANDLERS, first, until, until_waiting},
};

const CALLERS: usize = 60;
const FOUR: (&str, &str) = (CONCURRENCY, "4");
const HOUR_OF_LEASE: (&str, &str) = ("INBOX_LEASE", "3600");
const STALL: &str = "calls stop waiting for their turn";

fn crowd(name: &str, callers: usize) -> Vec<Message> {
    Vec::from_iter((0..callers).map(|it| first(&format!("{name}-{it}"))))
}

fn call_batch(run: &mut Run, messages: &[Message]) {
    messages.iter().for_each(|it| run.insist("queue", it));
    run.insist("call_batch", &messages[0]);
}

/// Gives each permit to a handler, which waits until the suite unlocks `HANDLERS`.
fn hold_all_permits(run: &mut Run) -> Vec<Message> {
    let holders = crowd("holder", PERMITS);
    work::hang(run, &holders);
    holders.iter().for_each(|it| run.insist("call", it));
    until_waiting(run, HANDLERS, PERMITS);
    holders
}

#[track_caller]
fn expect_successes(run: &mut Run, calls: usize, messages: &[Message]) -> String {
    let log = run.driver.process.log_with_times("a call has ", calls);
    assert_eq!(log.matches("a call has returned").count(), calls);
    run.expect_effects(messages);
    log
}

/// The server accepts connections, and never answers. Nine at a time, the calls would need seven timeouts of the pool.
fn an_outage_ends_all_calls(example: Example, edition: Edition, call: fn(&mut Run, &[Message])) {
    let silent = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = silent.local_addr().unwrap().port().to_string();
    let variables = [
        FOUR,
        HOUR_OF_LEASE,
        ("PGPORT", &port),
        ("INBOX_POOL_TIMEOUT", "3"),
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
        log.contains(STALL),
        "the calls have waited for each other's timeouts"
    );
}

/// The handlers end only after two further calls, as if they waited for the threads that make them.
fn handlers_can_wait_for_a_call(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[FOUR, ("INBOX_LEASE", "1")]);
    let holders = hold_all_permits(run);
    let awaited = [
        &[first("single")][..],
        &line(CONSUMER, "a", 3),
        &line(CONSUMER, "b", 3),
    ]
    .concat();
    run.insist("call", &awaited[0]);
    call_batch(run, &awaited[1..]);
    expect_successes(run, 2, &awaited);
    work::unlock(run, HANDLERS);
    let log = expect_successes(run, 2 + PERMITS, &holders);
    assert_eq!(log.matches(STALL).count(), 1, "a stall is logged once");
}

/// The last calls wait for 12 seconds, while those before them succeed.
fn a_long_queue_is_no_stall(example: Example, edition: Edition) {
    let run = &mut Run::with(edition.database(), example, FOUR);
    run.slow_down_transactions(2.0);
    let messages = crowd("queued", CALLERS);
    messages.iter().for_each(|it| run.insist("call", it));
    let log = expect_successes(run, CALLERS, &messages);
    assert!(!log.contains(STALL), "the queue has moved");
}

fn slow_handlers_are_no_stall_for_process_batch(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[FOUR, HOUR_OF_LEASE]);
    let (holders, waiting) = (hold_all_permits(run), crowd("waiting", 4));
    call_batch(run, &waiting);
    let start = now(run);
    until(run, &format!("now() > timestamptz '{start}' + '12 s'"));
    run.demand(
        "the last connection must stay free",
        "NOT EXISTS (SELECT FROM effect)",
    );
    work::unlock(run, HANDLERS);
    expect_successes(run, PERMITS + 1, &[holders, waiting].concat());
}

/// Each part mostly waits for the limit, so they run at once.
pub fn the_wait_for_a_permit_ends_at_a_stall(example: Example, edition: Edition) {
    let parts: [fn(Example, Edition); 5] = [
        |example, edition| {
            an_outage_ends_all_calls(example, edition, |run, it| run.insist("call", &it[0]))
        },
        |example, edition| an_outage_ends_all_calls(example, edition, call_batch),
        handlers_can_wait_for_a_call,
        a_long_queue_is_no_stall,
        slow_handlers_are_no_stall_for_process_batch,
    ];
    thread::scope(|scope| {
        for part in parts.map(|part| scope.spawn(move || part(example, edition))) {
            part.join().unwrap_or_else(|failure| resume_unwind(failure));
        }
    });
}
