//! The cases for when `work` polls, and for how much.
//!
//! A busy machine makes a right client late, too. A case about time therefore stretches its limit with the load, and
//! passes if one of its rounds is in time. A long `INBOX_POLL_INTERVAL` keeps a wrong client later than that limit.

use std::{
    thread,
    time::{Duration, SystemTime},
};

use crate::{
    driver::Example,
    message::{Message, steps},
    process::slowdown,
    run::Run,
    server::Edition,
    work::{
        self, CONCURRENCY, CONSUMER, HANDLERS, count_in_server_log, expect, first, hang, store,
        unlock, until, until_waiting,
    },
};

const ROUNDS: usize = 8;

/// After so long without a message, the wait between polls has grown to as much, or to its limit.
const IDLE: Duration = Duration::from_millis(1500);

pub fn a_slow_handler_holds_up_only_its_context(run: &mut Run) {
    let slow = steps(CONSUMER, "slow");
    let others = ["a", "b", "c", "d"].map(|it| steps(CONSUMER, it)).concat();
    hang(run, &slow[..1]);
    store(run, &[&slow[..], &others].concat(), 0);
    until_waiting(run, HANDLERS, 1);
    expect(run, &others);
    unlock(run, HANDLERS);
    expect(run, &slow);
}

/// Holds all handlers, and checks how many messages are leased when so many handlers have started.
fn expect_leases(run: &mut Run, messages: &[Message], handlers: usize) {
    let earlier_takes = count_in_server_log(run, "inbox_take");
    hang(run, messages);
    store(run, messages, 0);
    until_waiting(run, HANDLERS, handlers);
    let leased: i64 = run.value("SELECT count(leased_until) FROM inbox.inbox_messages");
    assert!(
        usize::try_from(leased).unwrap() <= CONCURRENCY,
        "{leased} messages are leased, but only {CONCURRENCY} workers were idle"
    );
    let others: i64 = run.value(
        "SELECT count(*) FROM inbox.sequenced_message WHERE leased_until <= clock_timestamp() + '5 s'",
    );
    assert!(
        (handlers..=CONCURRENCY).contains(&usize::try_from(others).unwrap()),
        "{handlers} handlers run, but {others} messages have a committed lease of the policy's 5 seconds"
    );
    let takes = count_in_server_log(run, "inbox_take") - earlier_takes;
    assert!(
        takes <= handlers,
        "the workers have started {takes} messages of {handlers} contexts at once"
    );
    unlock(run, HANDLERS);
    expect(run, messages);
}

pub fn polls_only_for_idle_workers(run: &mut Run) {
    let messages = ["e", "f", "g", "h", "i"].map(|it| steps(CONSUMER, it));
    expect_leases(run, &messages.concat(), CONCURRENCY);
}

pub fn starts_one_message_of_a_context(run: &mut Run) {
    expect_leases(run, &steps(CONSUMER, "line"), 1);
}

fn work_with_rare_polls(example: Example, edition: Edition) -> Run {
    let database = edition.database();
    work::prepare(&database);
    let mut run = Run::with(database, example, ("INBOX_POLL_INTERVAL", "3600"));
    work::start(&mut run, "work");
    run
}

/// The messages of a context need several polls.
pub fn polls_again_after_a_result(example: Example, edition: Edition) {
    let run = &mut work_with_rare_polls(example, edition);
    let is_prompt = (0..ROUNDS).any(|round| {
        let messages = [1, 2, 3, 4, 5].map(|step| Message {
            id: Some(format!("prompt-{round}/{step}")),
            ..first("prompt")
        });
        store(run, &messages, 0);
        run.wait_for("all messages of a context to run", |run| {
            run.holds("SELECT count(*) >= 5 FROM effect")
        });
        let seconds: f64 =
            run.value("SELECT date_part('epoch', max(began_at) - min(began_at)) FROM effect");
        run.expect_effects(&messages);
        seconds < 2.5 * slowdown()
    });
    assert!(
        is_prompt,
        "the workers pause between the messages of a context"
    );
}

/// Adds a message right after a poll of idle workers, and returns how long after that poll its handler starts.
fn delay(run: &mut Run, context: &str, idle: Duration, add: fn(&mut Run, &Message)) -> Duration {
    thread::sleep(idle);
    let mut before_the_poll = SystemTime::now();
    let polls = count_in_server_log(run, "inbox_poll");
    run.wait_for("the next poll", |run| {
        let now = SystemTime::now();
        let has_polled = count_in_server_log(run, "inbox_poll") > polls;
        if !has_polled {
            before_the_poll = now;
        }
        has_polled
    });
    // The server logs a statement before it runs, and that poll must not find the message.
    let is_polling = "EXISTS (SELECT FROM pg_stat_activity
        WHERE datname = current_database() AND usename = 'service' AND state = 'active')";
    run.wait_for("the poll to end", |run| !run.holds(is_polling));
    let message = [first(context)];
    add(run, &message[0]);
    until(run, "EXISTS (SELECT FROM effect)");
    let start: SystemTime = run.value("SELECT min(began_at) FROM effect");
    run.expect_effects(&message);
    start.duration_since(before_the_poll).unwrap_or_default()
}

pub fn idle_workers_poll_every_second(run: &mut Run) {
    let is_in_time = (0..ROUNDS).any(|round| {
        delay(run, &format!("idle-{round}"), IDLE, Run::put).as_secs_f64() < 2.5 * slowdown()
    });
    assert!(
        is_in_time,
        "idle workers wait for more than a second between polls"
    );
}

/// Only a wake-up starts a handler before the wait for the next poll is over.
pub fn put_wakes_the_workers(example: Example, edition: Edition) {
    let run = &mut work_with_rare_polls(example, edition);
    let put = |run: &mut Run, message: &Message| run.insist("put", message);
    let is_woken = (0..ROUNDS).any(|round| {
        let idle = IDLE.mul_f64(slowdown());
        delay(run, &format!("woken-{round}"), idle, put) < idle.mul_f64(0.6)
    });
    assert!(is_woken, "each message has waited for the next poll");
}
