//! The cases for the `work` loop of a complete worker. They share one process, and the last ends it.

use inbox_test_support::{Database, wait_for};

use crate::{
    driver::Example,
    message::{Message, hex, steps},
    run::Run,
    server::{cluster, server_log},
};

const CONSUMER: &str = "arrival";

// What the command `work` sets, beside a backoff of an hour and a lease of five seconds.
const CONCURRENCY: usize = 3;
const MAX_ATTEMPTS: i32 = 5;

/// The advisory lock for which the fault `hang` waits.
const HANDLERS: i32 = 1;
/// The one for which a poll waits when it has leased a message of a context `late…`.
const POLLS: i32 = 2;

pub fn all(example: Example, database: Database) {
    database.execute(&format!(
        "ALTER ROLE service IN DATABASE {0} SET default_transaction_read_only = on;
         ALTER ROLE service IN DATABASE {0} SET log_statement = 'all';
         CREATE FUNCTION hold_poll() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN PERFORM pg_advisory_xact_lock_shared({POLLS}); RETURN NULL; END';
         CREATE TRIGGER hold_poll AFTER UPDATE ON inbox.sequenced_message FOR EACH ROW
             WHEN (NEW.idempotence_id LIKE 'late%' AND NEW.leased_until IS NOT NULL) EXECUTE FUNCTION hold_poll()",
        database.name()
    ));
    let run = &mut Run::on(database, example, cluster().port());
    run.insist("work", &first("none"));
    macro_rules! check {
        ($($case:ident),*) => {$(
            println!(stringify!($case));
            $case(run);
        )*};
    }
    check!(
        leaves_a_demoted_primary,
        a_slow_handler_holds_up_only_its_context,
        polls_only_for_idle_workers,
        nothing_starts_beside_an_alone_message_for_one_lease,
        failures_follow_the_policy,
        crashes_follow_the_policy,
        a_stored_payload_is_not_sent_back,
        reconnects,
        gives_polled_messages_back_at_sigterm
    );
}

fn first(context: &str) -> Message {
    steps(CONSUMER, context)[0].clone()
}

/// Stores them in one transaction, so that one poll can find all. Before its commit, a consumer
/// polls them this many times, and crashes each time.
fn store(run: &mut Run, messages: &[Message], crashes: usize) {
    run.execute("BEGIN");
    messages.iter().for_each(|it| run.put(it));
    for _ in 0..crashes {
        run.execute(&format!(
            "SELECT inbox.inbox_poll('{CONSUMER}', lease => '0')"
        ));
    }
    run.execute("COMMIT");
}

fn hang(run: &mut Run, messages: &[Message]) {
    run.execute(&format!(
        "SELECT pg_advisory_lock({HANDLERS}); DELETE FROM fault"
    ));
    for id in messages.iter().filter_map(|it| it.id.as_ref()) {
        run.execute(&format!(
            "INSERT INTO fault VALUES ('{CONSUMER}', '{id}', 'hang', {})",
            i32::MAX
        ));
    }
}

fn unlock(run: &mut Run, lock: i32) {
    assert!(run.value::<bool>(&format!("SELECT pg_advisory_unlock({lock})")));
}

fn until(run: &mut Run, condition: &str) {
    let query = format!("SELECT ({condition}) IS TRUE");
    wait_for(condition, || run.value::<bool>(&query).then_some(()));
}

fn until_waiting(run: &mut Run, lock: i32, sessions: usize) {
    let condition = format!(
        "SELECT count(*) = {sessions} FROM pg_locks JOIN pg_database d ON d.oid = database
         WHERE datname = current_database() AND locktype = 'advisory' AND objid = {lock} AND NOT granted"
    );
    until(run, &condition);
}

/// Waits for the condition, but for no backoff.
fn hurry_until(run: &mut Run, condition: &str) {
    let query = format!("SELECT ({condition}) IS TRUE");
    wait_for(condition, || {
        run.skip_backoff();
        run.value::<bool>(&query).then_some(())
    });
}

#[track_caller]
fn expect(run: &mut Run, messages: &[Message]) {
    hurry_until(
        run,
        &format!("SELECT count(*) >= {} FROM effect", messages.len()),
    );
    run.expect_effects(messages);
}

/// As after a failover, the sessions that the pool has stay read-only, and new ones can write.
fn leaves_a_demoted_primary(run: &mut Run) {
    let messages = steps(CONSUMER, "demoted");
    store(run, &messages, 0);
    wait_for("a write to be refused", || {
        let log = server_log(&run.database);
        log.into_iter()
            .find(|line| line.contains("in a read-only transaction"))
    });
    let name = run.database.name().to_owned();
    run.execute(&format!(
        "ALTER ROLE service IN DATABASE {name} RESET default_transaction_read_only"
    ));
    expect(run, &messages);
}

fn reconnects(run: &mut Run) {
    run.execute(
        "SELECT pg_terminate_backend(pid, 120000) FROM pg_stat_activity
         WHERE datname = current_database() AND usename = 'service'",
    );
    let messages = steps(CONSUMER, "reconnected");
    store(run, &messages, 0);
    expect(run, &messages);
}

fn a_slow_handler_holds_up_only_its_context(run: &mut Run) {
    let slow = steps(CONSUMER, "slow");
    let others = ["a", "b", "c", "d"].map(|it| steps(CONSUMER, it)).concat();
    hang(run, &slow[..1]);
    store(run, &[&slow[..], &others].concat(), 0);
    until_waiting(run, HANDLERS, 1);
    expect(run, &others);
    unlock(run, HANDLERS);
    expect(run, &slow);
}

fn polls_only_for_idle_workers(run: &mut Run) {
    let messages = ["e", "f", "g", "h", "i"]
        .map(|it| steps(CONSUMER, it))
        .concat();
    hang(run, &messages);
    store(run, &messages, 0);
    until_waiting(run, HANDLERS, CONCURRENCY);
    let leased: i64 = run.value("SELECT count(leased_until) FROM inbox.sequenced_message");
    assert_eq!(usize::try_from(leased), Ok(CONCURRENCY));
    unlock(run, HANDLERS);
    expect(run, &messages);
}

/// A slow machine only makes the other handler later, so it cannot fail this case.
fn nothing_starts_beside_an_alone_message_for_one_lease(run: &mut Run) {
    let (suspect, other) = ([first("suspect")], [first("other")]);
    hang(run, &suspect);
    store(run, &suspect, 1);
    until_waiting(run, HANDLERS, 1);
    store(run, &other, 0);
    until(run, "EXISTS (SELECT FROM effect)");
    assert!(run.value::<bool>(
        "SELECT began_at > leased_until - interval '0.5 s' FROM effect, inbox.sequenced_message WHERE leased_alone"
    ));
    run.expect_effects(&other);
    unlock(run, HANDLERS);
    expect(run, &suspect);
}

fn expect_an_hour_of_backoff(run: &mut Run) {
    until(run, "SELECT attempts = 1 FROM inbox.inbox_messages");
    assert!(
        run.value::<bool>("SELECT next_attempt_at > now() + '50 min' FROM inbox.inbox_messages")
    );
}

/// The error's text has a character that LATIN1 lacks.
fn failures_follow_the_policy(run: &mut Run) {
    let message = [first("failing")];
    run.plan(&message[0], "raise", i32::MAX);
    store(run, &message, 0);
    expect_an_hour_of_backoff(run);
    hurry_until(run, "EXISTS (SELECT FROM inbox.inbox_dead_letters)");
    assert_eq!(run.calls(), MAX_ATTEMPTS);
    run.resolve_dead_letter(&message[0], "the handler failed", "inbox_skip");
}

fn crashes_follow_the_policy(run: &mut Run) {
    let message = [first("crashing")];
    store(run, &message, 2);
    expect_an_hour_of_backoff(run);
    expect(run, &message);
}

/// The server logs all parameters. Only the handler's own statement may have the payload.
fn a_stored_payload_is_not_sent_back(run: &mut Run) {
    for fault in ["sql_error", "postpone"] {
        let payload = format!("stored-only-once-{fault}");
        let message = [Message {
            payload: Some(payload.clone().into()),
            ..first(fault)
        }];
        run.plan(&message[0], fault, 1);
        store(run, &message, 0);
        expect(run, &message);
        let (mut log, hex) = (server_log(&run.database), hex(payload.as_bytes()));
        log.retain(|line| line.contains(&payload) || line.contains(&hex));
        assert_eq!((run.calls(), log.len()), (2, 2), "{log:#?}");
    }
}

/// The signal arrives while one handler runs, and while a poll has leased more messages.
fn gives_polled_messages_back_at_sigterm(run: &mut Run) {
    let running = steps(CONSUMER, "running");
    hang(run, &running[..1]);
    store(run, &running[..2], 0);
    until_waiting(run, HANDLERS, 1);
    run.execute(&format!("SELECT pg_advisory_lock({POLLS})"));
    store(run, &[first("late"), first("later")], 0);
    until_waiting(run, POLLS, 1);
    run.driver.process.sigterm();
    run.driver.process.log_with("stopping");
    unlock(run, POLLS);
    unlock(run, HANDLERS);
    assert_eq!(run.driver.process.read_line(), None, "the process ends");
    run.expect_effects(&running[..1]);
    let due: Option<Vec<String>> = run.value(&format!(
        "SELECT array_agg(id ORDER BY id) FROM inbox.inbox_poll('{CONSUMER}') WHERE attempts = 0 AND NOT alone"
    ));
    assert_eq!(due.unwrap_or_default(), ["late/1", "later/1", "running/2"]);
}
