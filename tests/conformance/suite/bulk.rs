//! The cases for bulk handlers. The driver logs each list, so the suite also sees those that are rolled back.

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::{
    batch_comparison,
    batches::BATCHES,
    complete::now,
    concurrency::{CONCURRENCY, begin_call, expect_outcomes},
    driver::{Example, Trait},
    message::{CONSUMERS, Message, line, step},
    run::Run,
    server::Edition,
    work::{self, CONSUMER, HANDLERS, first, store, until, until_waiting},
};

/// The variable that gives the driver's consumers a bulk handler.
pub const BULK: (&str, &str) = ("INBOX_BULK", "1");

const PROCESSED: &str = "processed";
const NOT_TAKEN: &str = "not_taken";

/// Returns messages of several contexts, which take turns. Their ids begin with `name-`.
fn interleaved(name: &str, contexts: i64, count: i64) -> Vec<Message> {
    let message = |n| {
        step(
            CONSUMER,
            &format!("{name}-{}", n % contexts),
            1 + n / contexts,
        )
    };
    (0..count).map(message).collect()
}

/// Checks the length of each list whose first id begins with `name-`.
#[track_caller]
fn expect_lists(run: &Run, name: &str, expected: &[usize]) {
    let start = format!("list: {name}-");
    let log = run.driver.process.has_logged(&start, expected.len());
    let lists = log.lines().filter_map(|it| it.split_once(&start));
    let lengths = Vec::from_iter(lists.map(|(_, ids)| ids.split(' ').count()));
    assert_eq!(lengths, expected, "the lengths of the lists");
    let has_empty_list = log.lines().any(|it| it.trim_end() == "list:");
    assert!(!has_empty_list, "a list must never be empty");
}

/// Checks the effects, also for the order between their contexts.
#[track_caller]
pub fn expect_in_turn(run: &mut Run, expected: &[Message]) {
    let ids: Vec<Option<String>> = run.value("SELECT ARRAY(SELECT id FROM effect ORDER BY entry)");
    assert_eq!(ids, Vec::from_iter(expected.iter().map(|it| it.id.clone())));
    run.expect_effects(expected);
}

fn a_list_has_the_taken_messages_in_one_transaction(run: &mut Run) {
    let messages = interleaved("whole", 2, 6);
    run.expect_outcome("deliver", &messages[0], PROCESSED);
    run.expect_effects(&messages[..1]);
    run.plan(&messages[2], "slow", i32::MAX);
    let outcomes = run.deliver_batch(&[0, 1, 1, 2, 3].map(|it| messages[it].clone()));
    assert_eq!(
        outcomes,
        [NOT_TAKEN, PROCESSED, NOT_TAKEN, PROCESSED, PROCESSED]
    );
    run.demand(
        "a list must have one transaction, without the timeouts of a batch",
        "SELECT count(DISTINCT transaction) = 1 AND bool_and(limits = '0 0' AND idle_limit = '0') FROM effect",
    );
    assert_eq!(run.deliver_batch(&messages[..4]), [NOT_TAKEN; 4]);
    assert_eq!(run.deliver_batch(&messages[4..]), [PROCESSED; 2]);
    expect_lists(run, "whole", &[1, 3, 2]);
    expect_in_turn(run, &messages[1..]);
}

fn a_list_has_at_most_500_messages_and_4_mib(run: &mut Run) {
    let many = interleaved("many", 7, 502);
    run.deliver_batch(&many);
    expect_lists(run, "many", &[500, 2]);
    expect_in_turn(run, &many);

    let mut large = interleaved("large", 1, 4);
    large
        .iter_mut()
        .for_each(|it| it.payload = Some(vec![b'x'; 1_100_000]));
    run.deliver_batch(&large);
    expect_lists(run, "large", &[3, 1]);
    expect_in_turn(run, &large);
}

const SEARCH: &[usize] = &[16, 2, 2, 2, 2, 2, 1, 1, 2, 1, 2];
const THREE_PARTS: &[usize] = &[16, 9, 1, 5];

/// The tenth of 16 messages is bad, and the fourteenth has the same context.
fn only_the_bad_message_fails(run: &mut Run, fault: &str, outcome: &str, lists: &[usize]) {
    let mut messages = interleaved(fault, 4, 16);
    run.plan(&messages[9], fault, i32::MAX);
    let mut expected = [PROCESSED; 16];
    (expected[9], expected[13]) = (outcome, NOT_TAKEN);
    assert_eq!(run.deliver_batch(&messages), expected, "{fault}");
    expect_lists(run, fault, lists);
    let attempts: i64 = run.value("SELECT sum(attempts) FROM inbox.inbox_messages");
    assert_eq!(
        attempts,
        i64::from(outcome != "postponed"),
        "attempts after {fault}"
    );
    let blocked = [messages.remove(9), messages.remove(12)];
    expect_in_turn(run, &messages);
    run.execute("DELETE FROM fault; SELECT inbox.inbox_retry(id) FROM inbox.inbox_dead_letters");
    run.expect(CONSUMER, &blocked);
}

fn a_wrong_hint_costs_only_time(run: &mut Run) {
    let messages = interleaved("wrong", 2, 4);
    run.plan(&messages[0], "permanent_about", 1);
    assert_eq!(run.deliver_batch(&messages), [PROCESSED; 4]);
    expect_lists(run, "wrong", &[4, 1, 3]);
    expect_in_turn(run, &messages);
}

/// The list of 20 is split into parts of three, in one of which the fourth hint is followed again.
fn the_third_hint_also_splits_the_list(run: &mut Run) {
    let (messages, mut expected) = (interleaved("hints", 24, 24), [PROCESSED; 24]);
    for place in [1, 3, 5, 13] {
        run.plan_always(&messages[place], "postpone_about");
        expected[place] = "postponed";
    }
    assert_eq!(run.deliver_batch(&messages), expected);
    expect_lists(
        run,
        "hints",
        &[24, 1, 1, 22, 1, 1, 20, 1, 1, 1, 3, 3, 3, 1, 2, 3, 3, 2],
    );
    run.execute("DELETE FROM fault");
    run.expect(CONSUMER, &messages);
}

/// Each earlier list of this driver has failed for a bad message or an outage, which must not be logged like this.
fn lists_that_fail_without_a_bad_message_are_logged_once(run: &mut Run) {
    const WARNING: &str = "lists fail although each of their messages succeeds";
    // The lists of the third round show that the log of the second is complete.
    for name in ["once", "twice", "thrice"] {
        let messages = interleaved(name, 1, 2);
        run.plan(&messages[1], "only_in_a_list", i32::MAX);
        assert_eq!(run.deliver_batch(&messages), [PROCESSED; 2]);
        expect_lists(run, name, &[2, 1, 1]);
        expect_in_turn(run, &messages);
    }
    let log = run.driver.process.has_logged(WARNING, 1);
    let warnings = Vec::from_iter(log.lines().filter(|it| it.contains(WARNING)));
    assert!(
        matches!(warnings[..], [it] if it.contains("21000")),
        "expected one warning with the SQLSTATE: {warnings:?}"
    );
}

fn an_invalid_message_fails_alone(run: &mut Run) {
    let mut messages = interleaved("invalid", 3, 3);
    messages[1].id = Some(String::new());
    assert_eq!(
        run.deliver_batch(&messages),
        [PROCESSED, "dead_letter", PROCESSED]
    );
    run.resolve_dead_letter(&messages.remove(1), "id must not be", "inbox_skip");
    expect_in_turn(run, &messages);
}

fn an_outage_starts_no_search(run: &mut Run) {
    let messages = interleaved("brief", 4, 16);
    run.plan(&messages[9], "disk_full", 1);
    assert_eq!(run.deliver_batch(&messages), [PROCESSED; 16]);
    expect_lists(run, "brief", &[16, 1, 15]);
    expect_in_turn(run, &messages);

    let messages = interleaved("lasting", 4, 4);
    run.plan(&messages[3], "disk_full", i32::MAX);
    assert_eq!(
        run.deliver_batch(&messages),
        [PROCESSED, PROCESSED, PROCESSED, "postponed"]
    );
    expect_lists(run, "lasting", &[4, 1, 3, 1, 1, 1]);
    run.execute("DELETE FROM fault");
    run.expect(CONSUMER, &messages);
}

fn workers_pass_lists(run: &mut Run) {
    let messages = interleaved("stored", 1, 16);
    run.plan(&messages[5], "raise", i32::MAX);
    store(run, &messages, 0);
    work::start(run, "work");
    until(run, "SELECT sum(attempts) = 1 FROM inbox.inbox_messages");
    let ids = Vec::from_iter(messages.iter().filter_map(|it| it.id.as_deref()));
    run.driver
        .process
        .has_logged(&format!("list: {}", ids.join(" ")), 1);
    expect_in_turn(run, &messages[..5]);
    run.execute("DELETE FROM fault");
    work::expect(run, &messages[5..]);
}

/// The second part outlasts the worker's share (W38). If the others were given back, they would form one list again.
fn a_worker_finishes_its_search(run: &mut Run) {
    let messages = interleaved("search", 1, 4);
    work::hang(run, &messages[1..2]);
    run.execute("SELECT setval('calls', 0)");
    run.add_fault(&messages[0], "raise", 1);
    store(run, &messages, 0);
    until_waiting(run, HANDLERS, 1);
    let start = now(run);
    until(run, &format!("now() > timestamptz '{start}' + '1.1 s'"));
    work::unlock(run, HANDLERS);
    work::expect(run, &messages);
    expect_lists(run, "search", &[4, 1, 1, 1, 1]);
}

pub fn a_failed_list_is_split_in_order(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[BULK, ("INBOX_LEASE", "120")]);
    a_list_has_the_taken_messages_in_one_transaction(run);
    a_list_has_at_most_500_messages_and_4_mib(run);
    for fault in ["raise", "swallow", "deferred", "disconnect"] {
        only_the_bad_message_fails(run, fault, "retry", SEARCH);
    }
    only_the_bad_message_fails(run, "permanent", "dead_letter", SEARCH);
    only_the_bad_message_fails(run, "postpone", "postponed", SEARCH);
    only_the_bad_message_fails(run, "permanent_about", "dead_letter", THREE_PARTS);
    only_the_bad_message_fails(run, "postpone_about", "postponed", THREE_PARTS);
    only_the_bad_message_fails(run, "permanent_about_stranger", "dead_letter", SEARCH);
    the_third_hint_also_splits_the_list(run);
    if !example.has(Trait::RawConnection) {
        only_the_bad_message_fails(run, "rollback", "retry", SEARCH);
    }
    an_invalid_message_fails_alone(run);
    an_outage_starts_no_search(run);
    lists_that_fail_without_a_bad_message_are_logged_once(run);
    a_wrong_hint_costs_only_time(run);
    workers_pass_lists(run);
    a_worker_finishes_its_search(run);
    run.expect_nothing_left();
}

/// With a `batch_size` of 125, the driver forgets a failure after 375 messages.
pub fn lists_are_shorter_while_messages_fail(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[BULK, (BATCHES.0, "125")]);
    let bad = first("bad");
    run.plan(&bad, "raise", 1);
    run.expect_outcome("deliver", &bad, "retry");
    let rounds: [(&str, i64, &[usize]); 3] = [
        ("short", 100, &[80, 20]),
        ("growing", 275, &[80, 80, 86, 29]),
        ("full", 125, &[125]),
    ];
    for (name, count, lists) in rounds {
        let messages = interleaved(name, 2, count);
        run.deliver_batch(&messages);
        expect_lists(run, name, lists);
        expect_in_turn(run, &messages);
    }
    run.expect(CONSUMER, &[bad]);
}

/// The call of the whole list is still running when its parts start, unless the client can end it.
pub fn the_neighbours_of_a_hung_message_run(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[BULK, ("INBOX_TIMEOUT", "3")]);
    let messages = ["before", "hung", "after"].map(first);
    run.plan(&messages[1], "stall", i32::MAX);
    assert_eq!(
        run.deliver_batch(&messages),
        [PROCESSED, "retry", PROCESSED]
    );
    run.execute("DELETE FROM fault");
    run.insist("release", &messages[1]);
    run.driver.process.has_logged("the handler has ended", 2);
    run.expect(CONSUMER, &messages);
}

/// 150 messages are too few for two tasks. Then two lists each take one lock, wait for the suite, and want the other.
pub fn lists_run_at_once_and_survive_a_deadlock(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[BULK, (CONCURRENCY, "4")]);
    let few = interleaved("few", 10, 150);
    run.deliver_batch(&few);
    expect_lists(run, "few", &[150]);
    expect_in_turn(run, &few);

    let [a, b] = ["a", "b"].map(|it| line(CONSUMER, it, 100));
    for (message, fault) in [
        (&a[0], "lock_a"),
        (&a[2], "lock_b"),
        (&b[0], "lock_b"),
        (&b[2], "lock_a"),
    ] {
        run.plan_always(message, fault);
    }
    let messages = [&a[..], &b].concat();
    begin_call(run, &messages, &[&a[1], &b[1]]);
    until_waiting(run, HANDLERS, 2);
    expect_outcomes(run, &[PROCESSED; 200]);
    assert!(run.calls() > 6, "the lists have not deadlocked");
    run.expect_effects(&messages);
}

pub fn lists_leave_what_single_messages_leave(example: Example, edition: Edition) {
    let run = &mut Run::with(edition.database(), example, BULK);
    for ordering in CONSUMERS {
        batch_comparison::compare_lists(run, ordering);
    }
}

/// Each delivery releases three messages. However slow the machine is, the workers have two lists for each pause.
pub fn workers_collect_a_trickle(example: Example, edition: Edition) {
    let run = &mut Run::with_all(edition.database(), example, &[BULK, ("INBOX_LEASE", "120")]);
    let [late, early] =
        [1, 2].map(|it| Vec::from_iter((0..120).map(|n| step("position", &n.to_string(), it))));
    run.deliver_batch(&early);
    let start = Instant::now();
    run.insist("work", &early[0]);
    for poll in late.chunks(3) {
        run.deliver_batch(poll);
        thread::sleep(Duration::from_millis(10));
    }
    until(run, "SELECT count(*) = 240 FROM effect");
    let most = 2 * (start.elapsed().as_millis() / 100 + 1);
    let lists: i64 = run.value("SELECT count(DISTINCT transaction) FROM effect WHERE position = 2");
    println!("the workers have used {lists} transactions");
    assert!(lists as u128 <= most, "expected at most {most}");
    run.expect_effects(&[late, early].concat());
}

/// A message fails once. Its successor comes too late for the follow-up of its retry, as if that poll had met the reader's
/// lock, and has a slow list. Returns how many of the reader's next calls only store their messages.
fn calls_until_caught_up(run: &mut Run, context: &str) -> usize {
    let messages = line(CONSUMER, context, 1002);
    run.plan(&messages[0], "raise", 1);
    run.expect_outcome("deliver", &messages[0], "retry");
    work::expect(run, &messages[..1]);
    run.plan(&messages[1], "slow_at_commit", 1);
    run.put(&messages[1]);
    until(run, "SELECT last_value = 1 FROM calls");

    let is_stored = |poll: &&[Message]| run.deliver_batch(poll) != [PROCESSED; 10];
    let stored = messages[2..].chunks(10).take_while(is_stored).count();
    work::expect(run, &messages[1..messages.len().min(12 + 10 * stored)]);
    stored
}

/// The reader must yield to that list. It does so only within a second of the retry, so a stall may spoil a round.
pub fn a_busy_context_catches_up(example: Example, edition: Edition) {
    let variables = [BULK, (CONCURRENCY, "4"), ("INBOX_POLL_INTERVAL", "0.1")];
    let run = &mut Run::with_all(edition.database(), example, &variables);
    work::start(run, "work");
    let calls = Vec::from_iter((0..3).map(|it| calls_until_caught_up(run, &format!("busy-{it}"))));
    println!("calls that have stored their messages, in each round: {calls:?}");
    let prompt = calls.iter().filter(|&&it| it <= 2).count();
    assert!(prompt >= 2, "the reader has outrun the workers: {calls:?}");
}
