//! The cases for `concurrency`. The suite holds handlers at a lock, and looks at what happens beside them.

use crate::{
    batches::BATCHES,
    driver::Example,
    message::{Message, line, step},
    refusals::{accept, refuse, until_refused},
    run::Run,
    server::Edition,
    work::{self, CONSUMER, HANDLERS, are_waiting, first, soon, store, until, until_waiting},
};

/// The variable that gives the driver's consumers a `concurrency`.
pub const CONCURRENCY: &str = "INBOX_CONCURRENCY";

const PROCESSED: &str = "processed";

/// Calls `process_batch` without waiting for its answer. The handlers of `held` wait until `finish_call`.
pub fn begin_call(run: &mut Run, messages: &[Message], held: &[&Message]) {
    run.execute(&format!("SELECT pg_advisory_lock({HANDLERS})"));
    held.iter().for_each(|it| run.plan_always(it, "hang"));
    messages.iter().for_each(|it| run.insist("queue", it));
    let command = format!("deliver_batch {}", messages[0].encode());
    run.driver.process.send(&command).expect("the driver runs");
}

fn finish_call(run: &mut Run) -> String {
    work::unlock(run, HANDLERS);
    run.driver.process.read_line().expect("the driver runs")
}

#[track_caller]
pub fn expect_outcomes(run: &mut Run, expected: &[&str]) {
    assert_eq!(finish_call(run), format!("ok {}", expected.join(" ")));
}

/// The inbox would often keep the order of a split context, by making its second task wait or by storing its message.
fn expect_no_split(run: &mut Run) {
    run.demand(
        "a context must not be split over two tasks",
        "NOT EXISTS (SELECT FROM pg_stat_activity
                     WHERE datname = current_database() AND wait_event_type = 'Lock' AND query NOT LIKE '%effect(%')",
    );
}

/// No handler ends before three have begun. The first group is the shortest, so it comes last.
fn three_groups_run_at_once(run: &mut Run) {
    let [a, b, c] = ["a", "b", "c"].map(|it| line(CONSUMER, it, 4));
    let messages = [&[first("short")][..], &a, &b, &c].concat();
    begin_call(run, &messages, &[&a[0], &b[0], &c[0]]);
    soon(
        run,
        "three contexts to run at once",
        &are_waiting(HANDLERS, 3),
    );
    expect_no_split(run);
    run.expect_effects(&[]);
    expect_outcomes(run, &[PROCESSED; 13]);
    run.expect_effects(&messages);
}

fn messages_without_a_context_are_grouped_by_id(run: &mut Run) {
    let plain = line("plain", "unordered", 3);
    let messages = [0, 0, 1, 2].map(|it| plain[it].clone());
    begin_call(run, &messages, &Vec::from_iter(&plain));
    soon(run, "three ids to run at once", &are_waiting(HANDLERS, 3));
    expect_outcomes(run, &[PROCESSED, "not_taken", PROCESSED, PROCESSED]);
    run.expect_effects(&plain);
}

fn a_slow_or_failed_handler_stops_no_other_context(run: &mut Run) {
    let [slow, failing] = ["slow", "failing"].map(|it| line(CONSUMER, it, 2));
    let others = ["d", "e", "f", "g"].map(first);
    let messages = [&slow[..], &others[..1], &failing, &others[1..]].concat();
    run.plan(&failing[0], "raise", i32::MAX);
    begin_call(run, &messages, &[&slow[0]]);
    soon(
        run,
        "the other contexts to finish",
        "SELECT count(*) >= 4 FROM effect",
    );
    expect_no_split(run);
    run.expect_effects(&others);
    expect_outcomes(
        run,
        &[
            &[PROCESSED; 3][..],
            &["retry", "not_taken"],
            &[PROCESSED; 3],
        ]
        .concat(),
    );
    run.execute("DELETE FROM fault");
    run.expect(CONSUMER, &[slow, failing].concat());
}

/// In a task of its own, the copy would overtake the original, which waits for its predecessor.
fn the_first_message_with_an_id_wins(run: &mut Run) {
    let (original, other) = (line(CONSUMER, "original", 2), first("other"));
    let copy = Message {
        context: Some("copy".into()),
        ..original[1].clone()
    };
    let messages = [&original[..], &[copy, other.clone()]].concat();
    begin_call(run, &messages, &[&original[0]]);
    soon(
        run,
        "the other context to finish",
        "EXISTS (SELECT FROM effect)",
    );
    run.expect_effects(&[other]);
    expect_outcomes(run, &[PROCESSED, PROCESSED, "not_taken", PROCESSED]);
    run.expect_effects(&original);
}

pub fn contexts_overlap_and_stay_whole(example: Example, edition: Edition) {
    let run = &mut Run::with(edition.database(), example, (CONCURRENCY, "3"));
    three_groups_run_at_once(run);
    messages_without_a_context_are_grouped_by_id(run);
    a_slow_or_failed_handler_stops_no_other_context(run);
    the_first_message_with_an_id_wins(run);
    run.expect_nothing_left();
}

pub fn batches_overlap(example: Example, edition: Edition) {
    let variables = [(CONCURRENCY, "3"), BATCHES];
    three_groups_run_at_once(&mut Run::with_all(edition.database(), example, &variables));
}

/// One context's failure cannot be recorded, while a second one is in its first handler, and a third has no task yet.
pub fn nothing_starts_after_an_error(example: Example, edition: Edition) {
    let run = &mut Run::with(edition.database(), example, (CONCURRENCY, "2"));
    let (running, refused) = (line(CONSUMER, "running", 12), line(CONSUMER, "refused", 2));
    let messages = [&running[..], &refused, &[first("later")]].concat();
    run.plan(&refused[0], "raise", i32::MAX);
    refuse(run, "everything", "error");
    // The suite cannot see when the error reaches the client, so the running context gives it several chances to stop.
    run.slow_down_transactions(0.3);

    let mut rival = run.database.observer();
    let take = format!("BEGIN; SELECT inbox.inbox_take('{CONSUMER}', 'refused/1', 'refused', '')");
    rival.batch_execute(&take).unwrap();
    begin_call(run, &messages, &[&running[0]]);
    until_waiting(run, HANDLERS, 1);
    rival.batch_execute("ROLLBACK").unwrap();
    until_refused(run, "a call of inbox_record_failure");

    let answer = finish_call(run);
    assert!(
        answer.starts_with("error"),
        "the inbox lacks a message, but the answer is `{answer}`"
    );
    for (rule, condition) in [
        (
            "the call must wait for the handlers that run",
            "bool_or(id = 'running/1')",
        ),
        (
            "a context must not go on after its error",
            "bool_and(context <> 'refused')",
        ),
        (
            "no context may start after an error",
            "bool_and(context <> 'later')",
        ),
        (
            "a context must not go on after the error of another",
            "count(*) < 12",
        ),
    ] {
        run.demand(rule, &format!("SELECT {condition} FROM effect"));
    }
    accept(run);
    run.execute("DELETE FROM fault; DELETE FROM slowness");
    run.deliver_batch(&messages);
    run.expect_effects(&messages);
}

/// One call stores early messages of 16 contexts, more than the workers finish in a second. If it returned before they
/// have finished as many, a loop of such calls would let the backlog grow for ever (G15).
pub fn sixteen_tasks_do_not_outrun_the_workers(example: Example, edition: Edition) {
    const EARLY: usize = 64;
    let early: Vec<_> = (0..)
        .map(|it| step("position", &format!("early-{}", it % 16), 2 + it / 16))
        .take(EARLY)
        .collect();
    let lines = ["a", "b", "c"].map(|it| line("position", it, EARLY));
    // The reader rightly ignores workers that a busy machine has stalled, so one good round decides.
    let has_yielded = (0..5).any(|_| {
        let run = &mut Run::with(edition.database(), example, (CONCURRENCY, "16"));
        run.slow_down_transactions(0.06);
        run.insist("work", &early[0]);

        // Sixteen busy tasks would stall the workers too. So a rival keeps the call open until 15 contexts are stored,
        // and the workers have just finished a message.
        let mut rival = run.database.observer();
        let take =
            "BEGIN; SELECT inbox.inbox_take('position', 'early-0/1', 'early-0', '', 'step.1', 1)";
        rival.batch_execute(take).unwrap();
        begin_call(run, &early, &[]);
        until(run, "SELECT count(*) = 15 * 4 FROM inbox.inbox_messages");
        store(run, &lines.concat(), 0);
        until(run, "EXISTS (SELECT FROM effect)");
        rival.batch_execute("ROLLBACK").unwrap();

        expect_outcomes(run, &["not_taken"; EARLY]);
        run.holds(&format!("SELECT count(*) > {EARLY} * 1.5 FROM effect"))
    });
    assert!(has_yielded, "the tasks store faster than the workers drain");
}
