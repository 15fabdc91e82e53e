//! The cases for the `work` loop of a complete client.

use std::time::{Duration, Instant};

use inbox_test_support::{Database, wait_for};

use crate::{
    message::{Message, hex, steps},
    run::Run,
    server::server_log,
};

pub const CONSUMER: &str = "arrival";

// What the command `work` sets, beside a backoff of an hour and a lease of five seconds.
const CONCURRENCY: usize = 3;
const MAX_ATTEMPTS: i32 = 5;

/// The advisory lock for which the fault `hang` waits.
pub const HANDLERS: i32 = 1;
/// The one for which a poll waits when it has leased a message of a context `late…`.
const POLLS: i32 = 2;

pub fn prepare(database: &Database) {
    database.execute(&format!(
        "ALTER ROLE service IN DATABASE {} SET log_statement = 'all';
         CREATE FUNCTION hold_poll() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN PERFORM pg_advisory_xact_lock_shared({POLLS}); RETURN NULL; END';
         CREATE TRIGGER hold_poll AFTER UPDATE ON inbox.sequenced_message FOR EACH ROW
             WHEN (NEW.idempotence_id LIKE 'late%' AND NEW.leased_until IS NOT NULL) EXECUTE FUNCTION hold_poll()",
        database.name()
    ));
}

pub fn start(run: &mut Run, command: &str) {
    run.insist(command, &first("none"));
}

pub fn first(context: &str) -> Message {
    steps(CONSUMER, context)[0].clone()
}

/// Stores them in one transaction, so that one poll can find all. Before its commit, a consumer
/// polls them this many times, and crashes each time.
pub fn store(run: &mut Run, messages: &[Message], crashes: usize) {
    run.execute("BEGIN");
    messages.iter().for_each(|it| run.put(it));
    for _ in 0..crashes {
        run.execute(&format!(
            "SELECT inbox.inbox_poll('{CONSUMER}', lease => '0')"
        ));
    }
    run.execute("COMMIT");
}

pub fn hang(run: &mut Run, messages: &[Message]) {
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

pub fn unlock(run: &mut Run, lock: i32) {
    assert!(run.value::<bool>(&format!("SELECT pg_advisory_unlock({lock})")));
}

/// Waits for an SQL condition.
#[track_caller]
pub fn until(run: &mut Run, condition: &str) {
    run.wait_for(condition, |run| run.holds(condition));
}

#[track_caller]
pub fn until_waiting(run: &mut Run, lock: i32, sessions: usize) {
    let condition = format!(
        "SELECT count(*) = {sessions} FROM pg_locks JOIN pg_database d ON d.oid = database
         WHERE datname = current_database() AND locktype = 'advisory' AND objid = {lock} AND NOT granted"
    );
    let who = if lock == POLLS { "polls" } else { "handlers" };
    let what = format!("exactly {sessions} {who} to be at the point where the suite holds them");
    run.wait_for(&what, |run| run.holds(&condition));
}

/// Waits for the condition, but for no backoff, and only while a message can still run.
#[track_caller]
fn hurry_until(run: &mut Run, what: &str, condition: &str) {
    let look = |run: &mut Run| {
        run.skip_backoff();
        run.holds(condition)
    };
    let can_run = "EXISTS (SELECT FROM inbox.inbox_messages WHERE next_attempt_at IS NOT NULL)";
    run.wait_while_possible(what, look, |run| run.holds(can_run));
}

#[track_caller]
pub fn expect(run: &mut Run, messages: &[Message]) {
    let count = messages.len();
    hurry_until(
        run,
        &format!("the workers to process {count} messages"),
        &format!("SELECT count(*) >= {count} FROM effect"),
    );
    run.expect_effects(messages);
}

/// The session of a handler that waits outside the database.
pub const STALLED: &str = "FROM pg_stat_activity
    WHERE datname = current_database() AND state = 'idle in transaction' AND query LIKE '%effect(%'";

/// As after a failover, the sessions that the pool has stay read-only, and new ones can write.
pub fn leaves_a_demoted_primary(run: &mut Run) {
    let role = format!("ALTER ROLE service IN DATABASE {}", run.database.name());
    run.execute(&format!("{role} SET default_transaction_read_only = on"));
    run.kill_connections();
    let messages = steps(CONSUMER, "demoted");
    store(run, &messages, 0);
    wait_for("a write to be refused", || {
        (count_in_server_log(run, "in a read-only transaction") > 0).then_some(())
    });
    run.execute(&format!("{role} RESET default_transaction_read_only"));
    expect(run, &messages);
}

fn count_in_server_log(run: &Run, text: &str) -> usize {
    let log = server_log(&run.database);
    log.iter().filter(|line| line.contains(text)).count()
}

pub fn reconnects(run: &mut Run) {
    run.kill_connections();
    let messages = steps(CONSUMER, "reconnected");
    store(run, &messages, 0);
    expect(run, &messages);
}

/// Ending its session is what `idle_in_transaction_session_timeout` does.
pub fn a_handler_that_outlives_its_session_is_not_started_again(run: &mut Run) {
    let (stalled, others) = ([first("stalled")], steps(CONSUMER, "not-stalled"));
    run.plan(&stalled[0], "stall", 1);
    store(run, &stalled, 0);
    until(run, &format!("SELECT pg_terminate_backend(pid) {STALLED}"));
    hurry_until(
        run,
        "a failure of the message whose handler is still running",
        "SELECT last_error LIKE '%still running%' FROM inbox.inbox_messages",
    );
    run.expect_calls(1);
    // The handler of an earlier case has outlived its lease too.
    let is_named = |line: &str| line.contains("outlived its lease") && line.contains("stalled/1");
    wait_for("the log to name the handler", || {
        let log = run.driver.process.log_with("outlived its lease");
        log.lines().any(is_named).then_some(())
    });

    store(run, &others, 0);
    until(run, "SELECT count(*) = 3 FROM effect");
    run.expect_effects(&others);
    run.insist("release", &stalled[0]);
    run.driver.process.has_logged("the handler has ended", 1);
    expect(run, &stalled);
}

/// Idle workers poll once a second, so only a wake-up brings an effect sooner after their last poll. A slow machine needs
/// more rounds to show that.
pub fn put_wakes_the_workers(run: &mut Run) {
    let is_woken = (0..20).any(|round| {
        // The first two polls may still be a reaction to the last message.
        let third_poll = count_in_server_log(run, "inbox_poll") + 3;
        let mut before_that_poll = Instant::now();
        wait_for("the workers to be idle", || {
            let now = Instant::now();
            if count_in_server_log(run, "inbox_poll") >= third_poll {
                return Some(());
            }
            before_that_poll = now;
            None
        });
        let message = [first(&format!("woken-{round}"))];
        run.insist("put", &message[0]);
        expect(run, &message);
        before_that_poll.elapsed() < Duration::from_millis(900)
    });
    assert!(is_woken, "each message has waited for the next poll");
}

pub fn a_forked_child_ends_at_sigterm(run: &mut Run) {
    let messages = steps(CONSUMER, "fork");
    run.plan(&messages[0], "fork", 1);
    store(run, &messages, 0);
    expect(run, &messages);
    run.expect_calls(1);
}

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

pub fn polls_only_for_idle_workers(run: &mut Run) {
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
pub fn nothing_starts_beside_an_alone_message_for_one_lease(run: &mut Run) {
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

pub fn failures_follow_the_policy(run: &mut Run) {
    let message = [first("failing")];
    run.plan(&message[0], "raise", i32::MAX);
    store(run, &message, 0);
    expect_an_hour_of_backoff(run);
    hurry_until(
        run,
        "a dead letter",
        "EXISTS (SELECT FROM inbox.inbox_dead_letters)",
    );
    run.expect_calls(MAX_ATTEMPTS);
    run.resolve_dead_letter(&message[0], "the handler failed", "inbox_skip");
}

/// The text has a NUL character, and a euro sign, which LATIN1 lacks.
pub fn error_text_in_another_encoding(run: &mut Run) {
    let message = [first("encoding")];
    run.plan(&message[0], "raise", 1);
    store(run, &message, 0);
    until(
        run,
        "SELECT last_error IS NOT NULL FROM inbox.inbox_messages",
    );
    let error: String = run.value("SELECT last_error FROM inbox.inbox_messages");
    let has_euro_sign = error.contains('€') || error.to_lowercase().contains("20ac");
    assert!(
        error.contains("the handler failed") && has_euro_sign,
        "{error}"
    );
    expect(run, &message);
}

pub fn crashes_follow_the_policy(run: &mut Run) {
    let message = [first("crashing")];
    store(run, &message, 2);
    expect_an_hour_of_backoff(run);
    expect(run, &message);
}

/// The server logs all parameters. Only the handler's own statement may have the payload.
pub fn a_stored_payload_is_not_sent_back(run: &mut Run) {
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
        // An error's text may quote it, as SQLAlchemy's does, so only a whole value counts.
        log.retain(|line| line.contains(&format!(" '{payload}'")) || line.contains(&hex));
        // After an error, the server repeats the statement, into which Django has put the parameters.
        log.retain(|line| !line.starts_with("STATEMENT:"));
        assert_eq!((run.calls(), log.len()), (2, 2), "{log:#?}");
    }
}

/// The signal arrives while one handler runs, and while a poll has leased more messages.
pub fn gives_polled_messages_back_at_sigterm(run: &mut Run) {
    let running = steps(CONSUMER, "running");
    hang(run, &running[..1]);
    store(run, &running[..2], 0);
    until_waiting(run, HANDLERS, 1);
    run.execute(&format!("SELECT pg_advisory_lock({POLLS})"));
    store(run, &[first("late"), first("later")], 0);
    until_waiting(run, POLLS, 1);
    run.driver.process.signal("TERM");
    run.driver.process.has_logged("stopping", 1);
    unlock(run, POLLS);
    unlock(run, HANDLERS);
    // A JVM reports the signal in its status.
    run.driver.process.succeeds();
    run.expect_effects(&running[..1]);
    let due: Option<Vec<String>> = run.value(&format!(
        "SELECT array_agg(id ORDER BY id) FROM inbox.inbox_poll('{CONSUMER}') WHERE attempts = 0 AND NOT alone"
    ));
    assert_eq!(due.unwrap_or_default(), ["late/1", "later/1", "running/2"]);
}
