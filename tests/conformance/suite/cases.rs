//! The cases that every example must pass. Each message must have exactly one effect, in order, or be a visible dead letter.

use std::{slice, thread};

use inbox_test_support::wait_for;

use crate::{
    driver::{Example, Trait},
    message::{CONSUMERS, Message, steps},
    run::{MAX_ATTEMPTS, Run},
};

/// So many conflicts in a row use no attempt.
pub const FREE_CONFLICTS: i32 = 5;

pub fn duplicates(run: &mut Run, consumer: &str) {
    let messages = steps(consumer, "duplicates");
    run.deliver(&[0, 0, 1, 0, 2, 1].map(|step| messages[step].clone()));
    run.expect(consumer, &messages);
    run.deliver(&messages);
    run.expect(consumer, &[]);
}

pub fn reversed_order(run: &mut Run, consumer: &str) {
    let messages = steps(consumer, "reversed");
    run.deliver(&[2, 1, 2].map(|step| messages[step].clone()));
    run.expect(consumer, &[]);
    run.plan(&messages[1], "raise", 1);
    run.deliver(&messages[..1]);
    run.expect(consumer, &messages);
}

/// Nothing is delivered twice here, because that would hide a lost message.
pub fn recover(run: &mut Run, consumer: &str, fault: &str, expected_calls: i32) {
    println!("  {fault}");
    let messages = steps(consumer, fault);
    run.plan(&messages[0], fault, 1);
    run.deliver(&messages);
    run.expect(consumer, &messages);
    run.expect_calls(expected_calls);
}

pub fn handler_fails_once(run: &mut Run, consumer: &str) {
    for fault in ["raise", "sql_error", "deferred"] {
        recover(run, consumer, fault, 2);
    }
}

pub fn handler_spoils_the_transaction(run: &mut Run, consumer: &str) {
    for fault in ["commit", "rollback"] {
        if run.example.has(Trait::RawConnection) {
            let messages = steps(consumer, fault);
            run.plan(&messages[0], fault, 1);
            run.expect_outcome("deliver", &messages[0], "dead_letter");
            run.expect(consumer, &[]);
            run.expect_calls(1);
            run.resolve_dead_letter(&messages[0], "has ended its transaction", "inbox_retry");
            run.expect(consumer, &messages[..1]);
        } else {
            recover(run, consumer, fault, 2);
        }
    }
    // PL/pgSQL can only catch an error with a savepoint, which keeps the transaction alive.
    let calls = if run.example == Example::Sql { 1 } else { 2 };
    recover(run, consumer, "swallow", calls);
}

/// The first errors quote the payload. Each later failure shows that the earlier ones' lines have arrived.
pub fn failures_are_logged(run: &mut Run, consumer: &str) {
    for fault in ["raise", "sql_error_with_payload", "deferred"] {
        let [mut message, ..] = steps(consumer, &format!("logged-{fault}"));
        message.payload = Some("top-secret".into());
        run.plan(&message, fault, 1);
        run.deliver(slice::from_ref(&message));
        run.expect(consumer, slice::from_ref(&message));
        let log = run.driver.process.has_logged(&message.id.unwrap(), 1);
        let leak = log.lines().find(|line| line.contains("top-secret"));
        assert!(leak.is_none(), "the log has the payload: {}", leak.unwrap());
    }
}

pub fn handler_always_fails(run: &mut Run, consumer: &str) {
    let (messages, healthy) = (steps(consumer, "poison"), steps(consumer, "healthy"));
    let (held_back, free) = messages.split_at(if consumer == "plain" { 1 } else { 3 });
    run.plan(&messages[0], "raise", MAX_ATTEMPTS);
    run.deliver(&messages);
    run.deliver(&healthy);
    run.expect(consumer, &[free, &healthy].concat());
    run.deliver(&messages);
    run.expect(consumer, &[]);
    run.expect_calls(MAX_ATTEMPTS);
    // The error has a NUL, so `inbox_text` writes it in hexadecimal.
    let reason = match run.example {
        Example::Go => &hex::encode("the handler failed"),
        _ => "the handler failed",
    };
    run.resolve_dead_letter(&messages[0], reason, "inbox_retry");
    run.expect(consumer, held_back);
}

/// It uses up the last attempt unless the example passes its SQLSTATE.
pub fn serialization_failure(run: &mut Run, consumer: &str) {
    for fault in ["serialization", "serialization_at_commit"] {
        let messages = steps(consumer, fault);
        run.store_with_one_attempt_left(&messages[0]);
        run.plan(&messages[0], fault, FREE_CONFLICTS);
        run.deliver(&messages);
        run.expect(consumer, &messages);
        run.expect_calls(FREE_CONFLICTS + 1);
    }
}

pub fn autocommit(run: &mut Run, consumer: &str) {
    let messages = steps(consumer, "autocommit");
    let answer = run.answer("autocommit", &messages[0]);
    assert!(
        answer.starts_with("error") && answer.contains("inbox_done"),
        "`autocommit` was answered with `{answer}` instead of the server's error"
    );
    run.deliver(&messages);
    run.expect(consumer, &messages);
}

pub fn invalid_messages(run: &mut Run, consumer: &str) {
    expect_dead_letters(run, consumer, "delivered", Run::deliver);
}

/// Sends each kind of invalid message twice, and then a valid one.
pub fn expect_dead_letters(
    run: &mut Run,
    consumer: &str,
    name: &str,
    send: fn(&mut Run, &[Message]),
) {
    type Damage = fn(&mut Message);
    let damages: [(&[&str], &str, Damage); 7] = [
        (&CONSUMERS, "id must not be", |it| it.id = None),
        (&CONSUMERS, "id must not be", |it| {
            it.id = Some(String::new())
        }),
        (&CONSUMERS, "too long", |it| {
            it.id = it.id.as_ref().map(|id| format!("{id:i<3000}"))
        }),
        (&CONSUMERS[1..], "too long", |it| {
            it.context = Some("c".repeat(3000))
        }),
        (&["position"], "position", |it| it.position = Some(0)),
        (&["position"], "position", |it| it.position = None),
        (&["conditions"], "undeclared.type", |it| {
            it.kind = Some("undeclared.type".into())
        }),
    ];
    for (number, (consumers, reason, damage)) in damages.iter().enumerate() {
        if consumers.contains(&consumer) {
            let [mut invalid, ..] = steps(consumer, &format!("{name}-invalid-{number}"));
            let [valid, ..] = steps(consumer, &format!("{name}-valid-{number}"));
            damage(&mut invalid);
            send(run, &[invalid.clone(), invalid.clone(), valid.clone()]);
            run.expect(consumer, &[valid]);
            run.resolve_dead_letter(&invalid, reason, "inbox_skip");
        }
    }
}

/// The other service has the same ids, contexts and types.
pub fn another_service(run: &mut Run, consumer: &str) {
    let other = format!("other.{consumer}");
    let (ours, theirs) = (steps(consumer, "shared"), steps(&other, "shared"));
    theirs.iter().for_each(|it| run.put(it));
    run.plan(&ours[0], "raise", 1);
    run.deliver(&ours);
    run.expect(consumer, &ours);
    run.demand(
        "the messages of another consumer must stay untouched",
        "SELECT count(*) = 3 FROM inbox.inbox_messages WHERE leased_until IS NULL AND attempts = 0",
    );
    run.expect(&other, &theirs);
}

/// The example in PL/pgSQL has only one connection, and needs a redelivery. The others record the failure on a new one.
pub fn expect_lost_connection(run: &mut Run) {
    let is_interrupted = run.example == Example::Sql;
    run.expect_interruptions(u32::from(is_interrupted));
}

pub fn killed_connection(run: &mut Run, consumer: &str) {
    recover(run, consumer, "idle", 2);
    recover(run, consumer, "disconnect", 2);
    expect_lost_connection(run);
}

/// The example may need a redelivery for each dead connection.
pub fn killed_idle_connections(run: &mut Run, consumer: &str) {
    run.kill_connections();
    recover(run, consumer, "none", 1);
    run.interruptions = 0;
    // Its pool could keep a dead connection for the next case.
    run.driver.process.kill();
}

/// Ends the session whose COMMIT meets the fault `hanging_commit` during these steps.
pub fn lose_the_commit(run: &mut Run, steps: impl FnOnce(&mut Run)) {
    let mut observer = run.database.observer();
    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                     WHERE datname = current_database() AND wait_event = 'SyncRep'";
    let killer = thread::spawn(move || {
        wait_for("the commit", || observer.query_opt(terminate, &[]).unwrap())
    });
    steps(run);
    killer.join().unwrap();
}

/// The transaction commits, but the example only sees its connection break.
pub fn unknown_commit(run: &mut Run, consumer: &str) {
    lose_the_commit(run, |run| recover(run, consumer, "hanging_commit", 1));
    expect_lost_connection(run);
}

pub fn killed_process(run: &mut Run, consumer: &str) {
    recover(run, consumer, "crash", 2);
    run.expect_interruptions(1);
}

/// One poll leases both contexts. A crash that counted against the bystander would dead-letter it.
pub fn stored_message_kills_its_process(run: &mut Run, consumer: &str) {
    let messages = steps(consumer, "killer");
    let [bystander, ..] = steps(consumer, "bystander");
    run.store_with_one_attempt_left(&messages[0]);
    run.store_with_one_attempt_left(&bystander);
    run.plan(&messages[0], "crash", i32::MAX);
    run.deliver(&messages[1..]);
    run.expect(consumer, &[bystander]);
    // Once in a batch, and once alone.
    run.expect_interruptions(2);
    run.resolve_dead_letter(&messages[0], "lease", "inbox_skip");
    run.expect(consumer, &messages[1..]);
}
