//! The order of messages at all isolation levels, with killed consumers, and with many sessions
//! (G3, G6, G7, G10). `tests/pg_regress` and `tests/isolation` test everything else.

use std::{array, sync::Mutex, thread};

use inbox_test_support::{
    Database, cluster,
    inbox::{ISOLATION_LEVELS, Message, Received, Session, blocked, server_error},
};
use postgres::{Error, IsolationLevel, IsolationLevel::ReadCommitted};

use crate::editions::{Edition, in_both_editions};

/// Returns a database with two sequences. In `conditions`, B comes after A. In `positions`, the
/// messages of type E are ordered by position.
fn declared(edition: Edition) -> Database {
    let database = edition.database(cluster());
    database.execute(
        r#"SELECT inbox_declare_sequence('conditions', '1 day',
               '[{"type": "A"}, {"type": "B", "releaseCondition": {"predecessor": "A"}}]');
           SELECT inbox_declare_sequence('positions', '1 day', '[{"type": "E"}]', 'position')"#,
    );
    database
}

/// Stands for a handler. It writes how many messages of the context were handled before. If two
/// handlers of a context overlapped, both would write the same number.
fn handle(session: &mut Session, context: &str, id: &str) -> Result<(), Error> {
    let sql = "INSERT INTO ledger SELECT concat($1::text, ' after ', count(*))
               FROM ledger WHERE entry ^@ ($2 || '/')";
    session.query(sql, &[&id, &context])?;
    session.run("SELECT pg_sleep(0.002)");
    Ok(())
}

/// Receives a message in the open transaction, and handles it if it is its turn.
fn receive(session: &mut Session, message: &Message<'_>) -> Result<Received, Error> {
    let received = session.try_receive(message)?;
    if received.decision == "process" {
        handle(session, message.context, message.id)?;
    }
    Ok(received)
}

/// Commits, and processes the released messages.
fn finish(session: &mut Session, context: &str, received: &Received) -> Result<(), Error> {
    session.query("COMMIT", &[])?;
    let mut is_ready = received.released;
    while is_ready {
        session.begin(ReadCommitted);
        let next = session.next(Some(received.instance));
        is_ready = next.is_some();
        if let Some(id) = next {
            handle(session, context, &id).unwrap();
        }
        session.commit();
    }
    Ok(())
}

/// Consumes a message, starting in the open transaction. After a serialization failure, a new
/// transaction does it again.
fn consume(session: &mut Session, level: IsolationLevel, message: &Message<'_>) {
    let attempt = |session: &mut Session| {
        let received = receive(session, message)?;
        finish(session, message.context, &received)
    };
    while let Err(error) = attempt(session) {
        assert_eq!(server_error(&error).code().code(), "40001");
        session.rollback();
        session.begin(level);
    }
}

/// Two messages of a context arrive at the same time, in any order and at any isolation levels. The
/// first transaction commits or rolls back. The second one has a snapshot that is older.
#[test]
fn g7_g10_concurrent_messages_are_handled_in_order_at_every_isolation_level() {
    in_both_editions(|edition| {
        let database = declared(edition);
        let [mut one, mut other] = array::from_fn(|_| Session::new(&database));
        let mut expected = Vec::new();
        for case in 0..72 {
            let [one_level, other_level] =
                [case % 3, case / 3 % 3].map(|level| ISOLATION_LEVELS[level]);
            let [by_position, reversed, rolled_back] = [9, 18, 36].map(|n| case / n % 2 == 1);
            let context = case.to_string();
            let ids = [1, 2].map(|place| format!("{context}/{place}"));
            let mut messages = if by_position {
                one.run(&format!("SELECT inbox_sequence('positions', '{context}')"));
                [1, 2].map(|place| Message::new("E", &ids[place - 1], &context).at(place as i64))
            } else {
                // The two transactions also compete for creating the instance.
                [
                    Message::new("A", &ids[0], &context),
                    Message::new("B", &ids[1], &context),
                ]
            };
            if reversed {
                messages.reverse();
            }
            let [one_message, other_message] = messages;

            other.begin(other_level);
            one.begin(one_level);
            let received = receive(&mut one, &one_message).unwrap();
            thread::scope(|scope| {
                let waiting = blocked(scope, &database, &mut other, |other| {
                    consume(other, other_level, &other_message);
                });
                if rolled_back {
                    one.rollback();
                    one.begin(one_level);
                    consume(&mut one, one_level, &one_message);
                } else {
                    finish(&mut one, &context, &received).unwrap();
                }
                waiting.join().unwrap();
            });
            expected.extend([0, 1].map(|before| format!("{} after {before}", ids[before])));
        }
        expected.sort();
        assert_eq!(database.ledger(), expected);
    });
}

/// A consumer is killed while it handles a message. The next one is killed before it takes what it
/// has released, and another one while it handles that.
#[test]
fn g3_g7_no_message_is_lost_when_consumers_are_killed() {
    in_both_editions(|edition| {
        let database = declared(edition);
        let [mut one, mut two, mut three, mut last] = array::from_fn(|_| Session::new(&database));
        let first = Message::new("A", "c/1", "c");
        last.receive("buffered", &Message::new("B", "c/2", "c"));

        one.begin(ReadCommitted);
        receive(&mut one, &first).unwrap();
        two.begin(ReadCommitted);
        thread::scope(|scope| {
            let waiting = blocked(scope, &database, &mut two, |two| {
                receive(two, &first).unwrap()
            });
            database.terminate(one.pid());
            assert_eq!(waiting.join().unwrap().decision, "process");
        });
        two.commit();
        database.terminate(two.pid());

        let take = |session: &mut Session| {
            session.begin(ReadCommitted);
            assert_eq!(session.next(None).as_deref(), Some("c/2"));
            handle(session, "c", "c/2").unwrap();
        };
        take(&mut three);
        database.terminate(three.pid());
        take(&mut last);
        last.commit();
        assert_eq!(database.ledger(), ["c/1 after 0", "c/2 after 1"]);
    });
}

/// Eight consumers take the messages of two contexts in a random order. There is no sweep: consumers call
/// `inbox_next` only if `inbox_receive` has told them to.
#[test]
fn g6_g7_many_consumers_handle_each_message_once_and_in_order() {
    in_both_editions(|edition| {
        let database = declared(edition);
        let mut expected: Vec<String> = Vec::new();
        let mut messages: Vec<(String, i64)> = Vec::new();
        for context in ["a", "b"] {
            for position in 1..=100 {
                messages.push((context.to_owned(), position));
                expected.push(format!("{context}/{position} after {}", position - 1));
            }
        }
        messages
            .sort_by_key(|(context, position)| (position / 10, position * 7 % 10, context.clone()));
        messages.reverse();
        let messages = Mutex::new(messages);

        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let mut session = Session::new(&database);
                    while let Some((context, position)) = { messages.lock().unwrap().pop() } {
                        let id = format!("{context}/{position}");
                        session.begin(ReadCommitted);
                        let message = Message::new("E", &id, &context).at(position);
                        consume(&mut session, ReadCommitted, &message);
                    }
                });
            }
        });
        expected.sort();
        assert_eq!(database.ledger(), expected);
    });
}

/// Eight sessions create the same contexts, one after the other, while the indexes are rebuilt.
#[test]
fn g7_contexts_can_be_created_while_an_index_is_rebuilt() {
    in_both_editions(|edition| {
        let database = declared(edition);
        let create = "DO $$ BEGIN
            FOR context IN 1..3000 LOOP
                PERFORM inbox_sequence('conditions', context::text);
                COMMIT;
            END LOOP;
        END $$";
        thread::scope(|scope| {
            let create = || Session::new(&database).run(create);
            let sessions: Vec<_> = (0..8).map(|_| scope.spawn(create)).collect();
            while !sessions.iter().all(|session| session.is_finished()) {
                database.execute("REINDEX TABLE CONCURRENTLY sequence_instance");
            }
        });
        assert_eq!(
            database.value::<i64>("SELECT count(*) FROM sequence_instance"),
            3000
        );
    });
}
