//! The cases in which the inbox cannot write. A client that acknowledges a message then loses it.

use crate::{
    driver::Example,
    leases,
    message::{Message, steps},
    run::Run,
    server::{Edition, cluster},
    work::{self, CONSUMER, count_in_server_log, first, store},
};

/// The ways to fail that refusals.sql knows, and what the client sees of each.
const WAYS: [(&str, &str); 3] = [
    ("error", "the statement has failed"),
    ("commit", "COMMIT has failed"),
    ("disconnect", "the connection was lost"),
];

pub fn refuse(run: &mut Run, what: &str, how: &str) {
    run.execute(&format!(
        "INSERT INTO refusal VALUES ('{what}', '{how}'); SELECT setval('refusals', 0)"
    ));
}

pub fn accept(run: &mut Run) {
    run.execute("DELETE FROM refusal");
}

/// A pool can hand it out once more, before it has seen the socket close.
fn forgive_the_dead_connection(run: &mut Run) {
    run.interruptions = run.interruptions.saturating_sub(1);
}

#[track_caller]
pub fn expect_error(run: &mut Run, command: &str, message: &Message, problem: &str) {
    let answer = run.answer(command, message);
    assert!(
        answer.starts_with("error"),
        "`{command}` was answered with `{answer}` instead of an error, although {problem}"
    );
}

/// Delivers the message at this place of a context, while the inbox cannot store it with this function.
fn process_raises(run: &mut Run, consumer: &str, fault: &str, place: usize, function: &str) {
    for (how, symptom) in WAYS {
        let messages = steps(consumer, &format!("refused-{function}-{how}"));
        run.plan(&messages[place], fault, 1);
        refuse(run, "everything", how);
        let problem = format!("{function} has not stored the message: {symptom}");
        expect_error(run, "deliver", &messages[place], &problem);
        accept(run);
        run.deliver(&messages);
        run.expect(consumer, &messages);
    }
    forgive_the_dead_connection(run);
}

pub fn failure_is_not_recorded(run: &mut Run, consumer: &str) {
    process_raises(run, consumer, "raise", 0, "inbox_record_failure");
}

pub fn postponement_is_not_recorded(run: &mut Run, consumer: &str) {
    process_raises(run, consumer, "postpone", 0, "inbox_postpone");
}

/// The take fails, or the COMMIT after its false does. After a lost connection, so does the postponement of W10.
pub fn early_message_is_not_stored(run: &mut Run, consumer: &str) {
    process_raises(run, consumer, "none", 1, "inbox_take");
}

/// Makes the functions whose names match raise this error. The sequence `refusals` counts their calls.
fn break_functions(run: &mut Run, pattern: &str, error: &str) {
    run.execute(&format!(
        "DO $$ DECLARE broken oid; BEGIN
             FOR broken IN SELECT oid FROM pg_proc WHERE proname ~ '^{pattern}$' LOOP
                 EXECUTE format('CREATE OR REPLACE FUNCTION %s(%s) RETURNS %s LANGUAGE plpgsql SECURITY DEFINER AS %L',
                     broken::regproc, pg_get_function_arguments(broken), pg_get_function_result(broken),
                     'BEGIN PERFORM nextval(''public.refusals''); RAISE {error} USING MESSAGE = ''bad magic number''; END');
             END LOOP;
         END $$;
         SELECT setval('refusals', 0)"
    ));
}

/// A handler may have used up the memory by itself, but the inbox's calls need the same for every message.
pub fn lack_of_memory_uses_an_attempt_only_in_the_handler(example: Example, edition: Edition) {
    let run = &mut Run::new(example, edition, cluster().port());
    run.plan(&first("greedy"), "out_of_memory", 1);
    run.expect_outcome("deliver", &first("greedy"), "retry");
    run.execute("SELECT inbox.inbox_reset()");

    break_functions(run, "inbox_done", "out_of_memory");
    run.expect_outcome("deliver", &first("in-done"), "postponed");
    break_functions(run, "inbox_take(_batch)?", "out_of_memory");
    run.expect_outcome("deliver", &first("in-take"), "postponed");
    work::start(run, "work");
    run.wait_for("the workers to repeat a take", |run| {
        run.skip_backoff();
        run.holds("SELECT last_value >= 4 FROM refusals")
    });
    run.demand(
        "both messages must be stored, without a used attempt",
        "SELECT count(*) = 2 FROM inbox.inbox_messages WHERE attempts = 0",
    );
}

/// Only the takes fail. If that postponed their messages, the service would look healthy for ever.
pub fn a_broken_take_is_noticed(example: Example, edition: Edition) {
    let run = &mut Run::new(example, edition, cluster().port());
    break_functions(run, "inbox_take(_batch)?", "internal_error");
    let message = [first("broken")];
    expect_error(run, "deliver", &message[0], "the take has raised XX000");
    run.expect_nothing_left();
    store(run, &message, 0);
    work::start(run, "work");
    work::soon(
        run,
        "a worker to record the take's error",
        "SELECT attempts > 0 AND last_error ~ 'bad magic number' FROM inbox.inbox_messages",
    );
}

/// `inbox_record_failure` would work, but is only for invalid messages.
pub fn put_fails(run: &mut Run, consumer: &str) {
    for (how, symptom) in WAYS {
        let message = [steps(consumer, &format!("refused-put-{how}"))[0].clone()];
        refuse(run, "arrival", how);
        let problem = format!("inbox_put has not stored the message: {symptom}");
        expect_error(run, "put", &message[0], &problem);
        accept(run);
        run.insist("put", &message[0]);
        run.expect(consumer, &message);
    }
    forgive_the_dead_connection(run);
}

pub fn invalid_message_is_not_kept(run: &mut Run, consumer: &str) {
    let [mut invalid, ..] = steps(consumer, "refused-invalid");
    invalid.kind = Some("undeclared.type".into());
    refuse(run, "everything", "error");
    let problem = "inbox_record_failure has not stored the invalid message";
    expect_error(run, "put", &invalid, problem);
    accept(run);
}

pub fn until_refused(run: &mut Run, what: &str) {
    run.wait_for(what, |run| run.holds("SELECT last_value > 0 FROM refusals"));
}

pub fn a_failed_poll_is_logged_and_repeated(run: &mut Run) {
    let message = [first("refused-poll")];
    let length = run.driver.process.log().len();
    refuse(run, "lease", "error");
    store(run, &message, 0);
    until_refused(run, "a poll");
    let has_logged = |run: &mut Run| run.driver.process.log().len() > length;
    run.wait_while_possible("a line in the log after a failed poll", has_logged, |_| {
        false
    });
    accept(run);
    work::expect(run, &message);
}

/// The message comes back after its lease, which the suite shortens.
pub fn workers_survive_a_failure_that_is_not_recorded(run: &mut Run) {
    let message = [first("refused-in-work")];
    run.plan(&message[0], "raise", 1);
    refuse(run, "failure", "error");
    store(run, &message, 0);
    until_refused(run, "a worker to call inbox_record_failure");
    accept(run);
    run.expire_leases();
    work::expect(run, &message);
}

/// The handler fails at each call, and the failure cannot be recorded. Each round is an outage, and none a crash.
pub fn a_full_disk_makes_no_suspect(run: &mut Run) {
    let message = [first("refused-full-disk")];
    run.plan(&message[0], "raise", i32::MAX);
    refuse(run, "failure", "full_disk");
    leases::watch(run);
    store(run, &message, 0);
    work::until(run, "SELECT last_value >= 4 FROM calls");
    run.execute("DELETE FROM fault");
    work::until(run, "EXISTS (SELECT FROM effect)");
    accept(run);
    run.expect_effects(&message);
    leases::expect_no_suspect(run);
}

pub fn a_full_disk_uses_no_attempt(run: &mut Run, consumer: &str) {
    for fault in ["disk_full", "disk_full_at_commit"] {
        let messages = steps(consumer, fault);
        run.plan(&messages[0], fault, 1);
        run.outcome("deliver", &messages[0]);
        run.demand(
            "the message must be stored, without a used attempt",
            "SELECT attempts = 0 FROM inbox.inbox_messages",
        );
        run.expect(consumer, &messages[..1]);
    }
}

/// More than a pool has connections.
const REPEATS: usize = 30;

/// Without workers, whose polls would close the read-only connections first.
pub fn process_and_put_leave_a_demoted_primary(example: Example, edition: Edition) {
    let run = &mut Run::new(example, edition, cluster().port());
    for command in ["deliver", "put"] {
        let message = [first(command)];
        let refusals = count_in_server_log(run, work::READ_ONLY);
        // Only a driver that has started has connections to lose.
        run.insist("drain", &message[0]);
        work::demote(run);
        run.wait_for("a write to be refused", |run| {
            expect_error(run, command, &message[0], "the database is read-only");
            count_in_server_log(run, work::READ_ONLY) > refusals
        });
        let refusals = count_in_server_log(run, work::READ_ONLY) - refusals;
        assert!(
            refusals <= 5,
            "one `{command}` has met 25006 {refusals} times"
        );
        work::promote(run);
        assert!(
            (0..REPEATS).any(|_| run.answer(command, &message[0]).starts_with("ok")),
            "`{command}` has failed {REPEATS} times after 25006, although a new connection can write"
        );
        run.expect(CONSUMER, &message);
    }
}
