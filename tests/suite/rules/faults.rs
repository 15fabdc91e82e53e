//! Faults that earlier versions had. Each test goes through the steps that led to one of them, in
//! real sessions, and says what its users saw.

use std::{sync::mpsc, thread};

use inbox_test_support::{
    Database, cluster,
    inbox::{Message, Session, sqlstate},
    retention::{claim, housekeep},
    wait_for,
};
use postgres::{
    Config,
    IsolationLevel::{ReadCommitted, RepeatableRead},
    NoTls,
};

use crate::editions::{Edition, in_both_editions};

/// Returns a database with two sequences, and two sessions in it. In `s`, B comes after A. In `p`,
/// the messages of type E are ordered by position. A session that waits for a lock for two seconds
/// gets an error.
fn declared(edition: Edition) -> (Database, Session, Session) {
    let database = edition.database(cluster());
    database.execute(
        r#"SELECT inbox_declare_sequence('s', '1 day',
               '[{"type": "A"}, {"type": "B", "releaseCondition": {"predecessor": "A"}}]');
           SELECT inbox_declare_sequence('p', '1 day', '[{"type": "E"}]', ordering => 'position')"#,
    );
    let connect = || {
        let mut session = Session::new(&database);
        session.run("SET lock_timeout = '2s'");
        session
    };
    let (one, other) = (connect(), connect());
    (database, one, other)
}

/// Records the failure of a message of `s` that is due again immediately. Returns its instance.
#[track_caller]
fn fail_with_retry(session: &mut Session, message_type: &str, id: &str, context: &str) -> i64 {
    let instance = session.value("SELECT inbox_sequence('s', $1)", &[&context]);
    let is_recorded: bool = session.value(
        "SELECT inbox_fail($1, $2, $3, retry_after => '0', payload => 'p')",
        &[&message_type, &id, &instance],
    );
    assert!(is_recorded);
    instance
}

/// A failed message was resent under another context and waited there. A retry in the first context
/// marked it as processed, and no handler ever saw it.
#[test]
fn a_message_that_moved_to_another_context_is_not_lost() {
    in_both_editions(|edition| {
        let (database, mut consumer, mut sweeper) = declared(edition);
        let before = fail_with_retry(&mut consumer, "B", "b", "before");

        consumer.begin(ReadCommitted);
        let after = consumer
            .receive("buffered", &Message::new("B", "b", "after"))
            .instance;
        thread::scope(|scope| {
            let pid = sweeper.pid();
            let retry = scope.spawn(|| sweeper.next(Some(before)));
            wait_for("the retry to end, or to wait for the consumer", || {
                let is_waiting = format!("SELECT pg_blocking_pids({pid}) <> '{{}}'");
                (retry.is_finished() || database.value(&is_waiting)).then_some(())
            });
            consumer.commit();
            assert_eq!(retry.join().unwrap(), None);
        });

        consumer.receive("process", &Message::new("A", "a", "after"));
        assert_eq!(consumer.drain(after), ["b"]);
    });
}

/// A REPEATABLE READ transaction received a message whose sequence was declared after its snapshot.
/// The call never returned and took all memory.
#[test]
fn a_sequence_that_is_newer_than_the_snapshot_is_an_error() {
    in_both_editions(|edition| {
        let (_, mut consumer, mut operator) = declared(edition);
        consumer.run("SET statement_timeout = '2s'");
        let message = Message::new("N", "n", "c");

        consumer.begin(RepeatableRead);
        operator.run(r#"SELECT inbox_declare_sequence('new', '1 day', '[{"type": "N"}]')"#);
        let error = sqlstate(consumer.try_receive(&message));
        assert!(["40001", "42704"].contains(&error.as_str()), "{error}");
        consumer.rollback();

        consumer.receive("process", &message);
    });
}

/// A failed message was resent and processed. When its claim had expired, it was a dead letter
/// again, and a retry handed it out for the second time.
#[test]
fn a_failure_that_a_resend_has_resolved_does_not_come_back() {
    in_both_editions(|edition| {
        let (database, mut session, _) = declared(edition);
        session.run("SELECT inbox_fail('billing', 'm', error => 'broken', payload => 'p')");
        assert!(claim(&mut session, "m"));

        for _ in 0..3 {
            crate::session::Session::new(&database).let_time_pass("7 days");
            housekeep(&mut session);
        }
        let claims: i64 = database.value("SELECT count(*) FROM inbox_claims");
        assert_eq!(claims, 0, "the claim has expired");

        session.run("SELECT inbox_retry(id) FROM inbox_dead_letters");
        assert_eq!(session.next(None), None);
    });
}

/// The inbox guessed the position of a failed message. It then rejected the message that really had
/// this position.
#[test]
fn a_failed_message_does_not_take_the_position_of_another() {
    in_both_editions(|edition| {
        let (_, mut session, _) = declared(edition);
        let [first, second, third] = [("e1", 1), ("e2", 2), ("e3", 3)]
            .map(|(id, place)| Message::new("E", id, "c").at(place));
        let instance = session.receive("process", &first).instance;

        session.begin(ReadCommitted);
        session.receive("process", &second);
        session.receive("process", &third);
        session.rollback();
        assert!(session.value::<bool>("SELECT inbox_fail('E', 'e3', $1)", &[&instance]));
        session.receive("process", &second);

        let fail = "SELECT inbox_fail('E', 'e3', $1, \"position\" => 3)";
        assert!(session.value::<bool>(fail, &[&instance]));
        session.receive("process", &third);
    });
}

/// A REPEATABLE READ transaction did not see that a message had just failed, and took its resend for
/// a duplicate. No resend and no retry could reach the message after that.
#[test]
fn a_resend_is_no_duplicate_of_a_failure_that_the_snapshot_does_not_show() {
    in_both_editions(|edition| {
        let (_, mut consumer, mut other) = declared(edition);
        let stored = other.receive("buffered", &Message::new("B", "b", "before"));

        consumer.begin(RepeatableRead);
        let fail = "SELECT inbox_fail_message($1, 'broken')";
        assert!(other.value::<bool>(fail, &[&stored.message]));
        let resent = Message::new("B", "b", "after");
        assert_eq!(sqlstate(consumer.try_receive(&resent)), "40001");
        consumer.rollback();

        let after = consumer.receive("buffered", &resent).instance;
        consumer.receive("process", &Message::new("A", "a", "after"));
        assert_eq!(consumer.drain(after), ["b"]);
    });
}

/// A consumer was handling the resend of a failed message. `inbox_next` waited for it instead of
/// handing out the other messages.
#[test]
fn a_sweep_does_not_wait_for_a_message_that_somebody_handles() {
    in_both_editions(|edition| {
        let (_, mut consumer, mut sweeper) = declared(edition);
        fail_with_retry(&mut consumer, "A", "busy", "c1");
        fail_with_retry(&mut consumer, "A", "free", "c2");

        consumer.begin(ReadCommitted);
        consumer.receive("process", &Message::new("A", "busy", "c3"));
        assert_eq!(sweeper.next(None).as_deref(), Some("free"));
        consumer.commit();

        assert_eq!(sweeper.next(None), None);
    });
}

/// `inbox_next` handed out the failed messages of every service. A service that did not know such a
/// message ignored it, and it counted as processed.
#[test]
fn a_service_gets_only_its_own_messages() {
    in_both_editions(|edition| {
        let (_, mut session, _) = declared(edition);
        session.run("SELECT inbox_fail('billing', 'm', retry_after => '0', payload => 'p')");

        let next = "SELECT idempotence_id FROM inbox_next(consumers => ARRAY[$1])";
        let mut handed_out = |service: &str| session.query(next, &[&service]).unwrap().len();
        assert_eq!(handed_out("shipping"), 0);
        assert_eq!(handed_out("billing"), 1);
    });
}

/// `inbox_next` made a message READY but returned nothing. The consumer stopped asking, and the
/// message was left behind.
#[test]
fn nothing_is_ready_when_a_consumer_has_taken_all_messages() {
    in_both_editions(|edition| {
        let (database, mut session, _) = declared(edition);
        let instance = fail_with_retry(&mut session, "A", "a", "c1");
        session.receive("buffered", &Message::new("B", "b", "c1"));
        let claim = "SELECT inbox_claim('A', 'a', $1)";
        assert!(session.value::<bool>(claim, &[&instance]));

        session.drain(instance);
        let ready: i64 = database.value("SELECT sum(ready)::bigint FROM inbox_sequences");
        assert_eq!(ready, 0);
    });
}

/// `inbox_next` kept a lock on a message that it had not handed out. The consumer that was handling
/// this message waited when it recorded a failure.
#[test]
fn a_sweep_keeps_no_lock_on_a_message_that_it_passes_over() {
    in_both_editions(|edition| {
        let (_, mut consumer, mut sweeper) = declared(edition);
        consumer.run("SELECT inbox_fail('billing', 'm', retry_after => '0', payload => 'p')");

        consumer.begin(ReadCommitted);
        assert!(claim(&mut consumer, "m"));
        sweeper.begin(ReadCommitted);
        assert_eq!(sweeper.next(None), None);
        consumer.run("SELECT inbox_fail('billing', 'm')");
        consumer.commit();
        sweeper.commit();
    });
}

/// A transaction rolled a claim back to a savepoint, and another session took the message. COMMIT
/// waited for this session.
#[test]
fn a_commit_does_not_wait_for_a_claim_that_was_rolled_back() {
    in_both_editions(|edition| {
        let (_, mut consumer, mut other) = declared(edition);
        let instance: i64 = consumer.value("SELECT inbox_sequence('s', 'c1')", &[]);
        let claim = format!("SELECT inbox_claim('A', 'a', {instance})");

        consumer.begin(ReadCommitted);
        // The handler goes on for a while: only a long transaction had this fault.
        consumer.run(&format!(
            "SAVEPOINT before; {claim}; ROLLBACK TO before; SELECT pg_sleep(0.1)"
        ));
        assert!(other.value::<bool>(&claim, &[]));
        other.begin(ReadCommitted);
        other.run(&format!("SELECT inbox_fail('A', 'a', {instance})"));
        consumer.commit();
        other.commit();
    });
}

/// An operator forced a rejected message, and its handler failed. The message stayed a dead letter
/// although it should have been retried.
#[test]
fn a_forced_message_is_retried_when_it_fails() {
    in_both_editions(|edition| {
        let (_, mut session, _) = declared(edition);
        session.receive("process", &Message::new("E", "e", "c").at(1));
        let rejected = session.receive("rejected", &Message::new("E", "late", "c").at(1));
        let instance = rejected.instance;

        session.value::<bool>("SELECT inbox_force($1)", &[&rejected.message]);
        session.begin(ReadCommitted);
        assert_eq!(session.next(Some(instance)).as_deref(), Some("late"));
        session.rollback();
        let fail = "SELECT inbox_fail_message($1, 'broken', '0')";
        session.value::<bool>(fail, &[&rejected.message]);
        assert_eq!(session.drain(instance), ["late"]);
    });
}

/// A new declaration of a sequence took 25 kB for each instance in which a message waited, until the
/// call ended.
#[test]
fn a_new_declaration_needs_little_memory_for_each_instance() {
    in_both_editions(|edition| {
        let (database, mut session, _) = declared(edition);
        session.run(
            "SELECT inbox_receive('B', 'b' || i, 'c' || i) FROM generate_series(1, 2000) i;
             CREATE FUNCTION measure() RETURNS trigger LANGUAGE plpgsql AS $$
             BEGIN
                 INSERT INTO public.ledger SELECT sum(total_bytes) FROM pg_backend_memory_contexts;
                 RETURN NEW;
             END $$;
             CREATE TRIGGER measure BEFORE UPDATE ON sequenced_message
                 FOR EACH ROW WHEN (NEW.id % 100 = 0) EXECUTE FUNCTION measure()",
        );

        // All messages become READY. The trigger measures the memory of the session.
        session.run(
            r#"SELECT inbox_declare_sequence('s', '1 day', '[{"type": "A"}, {"type": "B"}]')"#,
        );
        let growth: i64 =
            database.value("SELECT max(entry::bigint) - min(entry::bigint) FROM ledger");
        assert!(growth < 10_000_000, "{growth} bytes");
    });
}

/// `inbox_receive(wait => false)` raised 57014. It queued for a row lock with a short `lock_timeout`.
/// That takes two waits if another session is in the queue, and the second one clears the flag by which
/// PostgreSQL tells a timeout from a cancel request. The window is too short to hit at will, so this
/// reads from the server's log whether the call queues at all.
#[test]
fn a_call_that_must_not_wait_does_not_queue_for_a_row_lock() {
    in_both_editions(|edition| {
        let (database, mut handler, _) = declared(edition);
        database.execute("SELECT inbox_sequence('s', 'busy')");
        fail_with_retry(&mut handler, "A", "moved", "busy");
        handler.begin(ReadCommitted);
        handler.receive("process", &Message::new("A", "a", "busy"));

        let (sender, log) = mpsc::channel();
        let mut config: Config = database.dsn().parse().unwrap();
        let mut caller = config
            .options("-c log_lock_waits=on -c deadlock_timeout=1ms -c client_min_messages=log")
            .notice_callback(move |it| sender.send(it.message().to_owned()).unwrap())
            .connect(NoTls)
            .unwrap();
        // The second message needs the instance in which it has failed. On a busy machine, one wait can
        // time out before it is logged.
        for message in ["'B', 'b', 'busy'", "'A', 'moved', 'free'"].repeat(10) {
            let receive = format!("SELECT decision FROM inbox_receive({message}, wait => false)");
            let decision: String = caller.query_one(&receive, &[]).unwrap().get(0);
            assert_eq!(decision, "in_flight", "{message}");
            assert_eq!(log.try_recv().ok(), None, "{message}");
        }
    });
}
