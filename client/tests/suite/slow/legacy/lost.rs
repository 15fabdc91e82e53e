//! Handlers that lose their connection, and pools that lead to a demoted primary.

use std::future::pending;

use sequential_inbox_client::{Connection, Consumer, Error, HandlerError, Message, Status};
use sqlx::postgres::PgPoolOptions;
use tokio::sync::Notify;
use tokio_postgres::Transaction;

use crate::{
    drivers::sqlx_options,
    setting::{HOUR, Inbox, both, message, stream, write, write_all},
};

const DISCONNECT: &str = "SELECT pg_terminate_backend(pg_backend_pid())";
const DEMOTE: &str = "SET default_transaction_read_only = on";

async fn disconnect(tx: &Transaction<'_>) -> Result<(), HandlerError> {
    Ok(tx.batch_execute(DISCONNECT).await?)
}

fn is_acknowledged<T>(result: &Result<T, Error>) -> bool {
    result.as_ref().err().is_none_or(Error::is_stored)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repetition_records_what_the_handler_has_returned() {
    let inbox = Inbox::new();
    let billing = Consumer::new("billing");
    for (id, stored) in [
        (
            "error",
            "attempts = 1 AND last_error = 'no funds' AND status = 'retry'",
        ),
        (
            "success",
            "attempts = 1 AND last_error ~ 'COMMIT' AND status = 'retry'",
        ),
        ("permanent", "last_error = 'no funds' AND status = 'dead'"),
        (
            "postponed",
            "attempts = 0 AND next_attempt_at > now() + '50 min'",
        ),
    ] {
        let (message, mut calls) = (Message::new("placed", id, b""), 0);
        let mut closed = inbox.connect().await;
        _ = closed.batch_execute(DISCONNECT).await;
        let (mut first, mut last) = (inbox.connect().await, inbox.connect().await);
        for (client, expected) in [(&mut first, false), (&mut closed, false), (&mut last, true)] {
            let processing = billing.process(client, &message, |tx, message| {
                calls += 1;
                Box::pin(async move {
                    _ = disconnect(tx).await;
                    match id {
                        "error" => Err("no funds".into()),
                        "permanent" => Err(message.failed_permanently("no funds")),
                        "postponed" => Err(message.postponed(HOUR)),
                        _ => Ok(()),
                    }
                })
            });
            assert_eq!(is_acknowledged(&processing.await), expected, "{id}");
        }
        let stored = format!("inbox_messages WHERE idempotence_id = '{id}' AND {stored}");
        assert_eq!((calls, inbox.count(&stored)), (1, 1), "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lower_level_counts_the_second_loss_in_a_row() {
    for consumer in both() {
        let (consumer, inbox) = (consumer.give_up_after(1), Inbox::new());
        let (message, mut statuses) = (message("placed", "evt-1"), Vec::new());
        for _ in 0..3 {
            let mut client = inbox.connect().await;
            let processing =
                consumer.process(&mut client, &message, |tx, _| Box::pin(disconnect(tx)));
            statuses.push(processing.await.ok().map(|it| it.status));
        }
        assert_eq!(statuses, [None, None, Some(Status::DeadLetter)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g6_a_repeated_batch_finds_the_message_that_ends_its_connection() {
    for (new, most) in [(Consumer::new as fn(_) -> _, 3), (Consumer::sequence, 4)] {
        for is_named in [false, true] {
            let (consumer, inbox) = (new("stream").give_up_after(1), Inbox::with_stream());
            let (pool, messages) = (inbox.pool(1), stream(6, 2));
            for delivery in 1.. {
                assert!(delivery <= most, "the batch blocks its partition");
                let mut client = pool.get().await.unwrap();
                let results = consumer.process_batch(&mut client, &messages, |tx, messages| {
                    Box::pin(async move {
                        write_all(tx, messages).await?;
                        match messages.iter().find(|it| it.id == "002") {
                            Some(it) if is_named => {
                                disconnect(tx).await.map_err(|error| it.failed(error))
                            }
                            Some(_) => disconnect(tx).await,
                            None => Ok(()),
                        }
                    })
                });
                if results.await.iter().all(is_acknowledged) {
                    break;
                }
            }
            assert_eq!(inbox.ledger(), ["000", "001", "003", "005"]);
            let dead = inbox.dead_letters();
            assert!(dead.len() == 1 && dead[0].starts_with("002|1|"), "{dead:?}");
        }
    }
}

/// Returns the SQLSTATE of a call's error.
async fn call<C: Connection<P>, P>(name: &str, connection: &mut C) -> Option<String> {
    let (consumer, messages) = (Consumer::new("stream"), stream(2, 2));
    let error = match name {
        "process" => consumer
            .process(connection, &messages[0], |_, _| Box::pin(async { Ok(()) }))
            .await
            .err(),
        "process_batch" => {
            let results =
                consumer.process_batch(connection, &messages, |_, _| Box::pin(async { Ok(()) }));
            results.await.remove(0).err()
        }
        "put" => consumer
            .put(connection, &Message::new("a", "b", b""))
            .await
            .err(),
        _ => consumer
            .sweep(connection, |_, _| Box::pin(async { Ok(()) }))
            .await
            .err(),
    };
    error.map(|it| it.sqlstate().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_replaces_a_connection_to_a_demoted_primary() {
    let refused = Some("25006".to_owned());
    let inboxes = [Inbox::with_stream(), Inbox::with_stream()];
    let deadpool = inboxes[0].pool(1);
    let sqlx = PgPoolOptions::new()
        .max_connections(1)
        .connect_lazy_with(sqlx_options(&inboxes[1]));
    for name in ["process", "process_batch", "put", "sweep"] {
        deadpool
            .get()
            .await
            .unwrap()
            .batch_execute(DEMOTE)
            .await
            .unwrap();
        sqlx::raw_sql(DEMOTE).execute(&sqlx).await.unwrap();
        for expected in [&refused, &None] {
            assert_eq!(
                &call(name, &mut deadpool.get().await.unwrap()).await,
                expected,
                "{name}"
            );
            assert_eq!(
                &call(name, &mut sqlx.acquire().await.unwrap()).await,
                expected,
                "{name}"
            );
        }
    }

    // Nothing would replace a connection of the caller's own.
    let mut client = inboxes[0].connect().await;
    client.batch_execute(DEMOTE).await.unwrap();
    assert_eq!(call("process", &mut client).await, refused);
    client.batch_execute("SELECT").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_leaves_out_a_message_whose_handler_is_still_running() {
    let inbox = Inbox::with_stream();
    let (consumer, messages, is_orphan) = (Consumer::new("stream"), stream(3, 3), Notify::new());
    let (mut first, mut second) = (inbox.connect().await, inbox.connect().await);
    let hanging = consumer.process(&mut first, &messages[1], |tx, _| {
        Box::pin(async {
            _ = disconnect(tx).await;
            is_orphan.notify_one();
            pending().await
        })
    });
    let batch = async {
        is_orphan.notified().await;
        consumer
            .clone()
            .process_batch(&mut second, &messages, write_all)
            .await
    };
    tokio::select! {
        _ = hanging => panic!("the handler has ended"),
        results = batch => assert!(results.iter().all(is_acknowledged)),
    }
    assert_eq!(inbox.ledger(), ["000", "002"]);
    assert_eq!(
        inbox.count("inbox_messages WHERE last_error ~ 'still running'"),
        1
    );

    // The handler has been dropped.
    inbox.make_due();
    let sweep = consumer.sweep(&mut second, |tx, it| Box::pin(write(tx, it)));
    assert_eq!(sweep.await.unwrap().processed, 1);
}
