//! A handler that ends its transaction commits each later write by itself, so it must not run again.

use std::{
    future::pending,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::FutureExt;
use sequential_inbox_client::{HandlerError, Message, Postpone, consumer::Outcome};
use sqlx::{Connection, PgConnection};
use tokio_postgres::Transaction;
use tokio_util::sync::CancellationToken;

use crate::{
    consumer::{self, inbox, sqlx_pool},
    setting::{Inbox, message, stream, write},
};

pub const ENDED: &str =
    "inbox_dead_letters WHERE attempts = 1 AND last_error ~ 'has ended its transaction'";

/// The id says what it does after its write. A conflict would repeat the transaction at once.
async fn write_after_rollback(
    tx: &mut Transaction<'_>,
    message: &Message<'_>,
    (): (),
) -> Result<(), HandlerError> {
    tx.batch_execute("ROLLBACK").await?;
    write(tx, message).await?;
    match &*message.id {
        "conflict" => Ok(tx
            .batch_execute("DO 'BEGIN RAISE serialization_failure; END'")
            .await?),
        "postpone" => Err(Postpone::new(Duration::ZERO).into()),
        "error" => Err("no funds".into()),
        _ => Ok(()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_follows_a_rollback_ends_in_a_dead_letter() {
    let (database, ids) = (Inbox::new(), ["success", "error", "conflict", "postpone"]);
    let consumer = inbox(database.pool(1)).consumer("orders", write_after_rollback, ());
    for id in ids {
        let outcome = consumer.process(&message("placed", id).context(id)).await;
        assert_eq!(outcome.unwrap(), Outcome::DeadLetter, "{id}");
    }
    assert_eq!(database.ledger(), ids);
    assert_eq!(database.count(ENDED), 4);
}

/// If `begin()` is dropped before the server has answered, sqlx rolls back two levels. It is repeated in
/// case the answer is there at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_nested_begin_of_sqlx_that_is_dropped_ends_the_transaction() {
    async fn handler(db: &mut PgConnection, message: &Message<'_>, (): ()) -> sqlx::Result<()> {
        while message.id == "002" && db.is_in_transaction() {
            drop(db.begin().now_or_never());
        }
        consumer::write(db, message, ()).await
    }
    for batch_size in [1, 4] {
        let database = Inbox::with_stream();
        let consumer = inbox(sqlx_pool(&database))
            .consumer("stream", handler, ())
            .batch_size(batch_size);
        let outcomes = consumer.process_batch(&stream(4, 4)).await.unwrap();
        assert_eq!(
            outcomes,
            [
                Outcome::Processed,
                Outcome::Processed,
                Outcome::DeadLetter,
                Outcome::Processed
            ]
        );
        assert_eq!((database.count("ledger"), database.count(ENDED)), (4, 1));
    }
}

/// The `timeout` drops a `begin()` that still waits for its answer.
#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_in_a_nested_begin_is_retried_unless_the_transaction_had_ended() {
    async fn handler(db: &mut PgConnection, message: &Message<'_>, (): ()) -> sqlx::Result<()> {
        while message.id == "001" && db.is_in_transaction() {
            drop(db.begin().now_or_never());
        }
        consumer::write(db, message, ()).await?;
        loop {
            let mut begin = pin!(db.begin());
            if begin.as_mut().now_or_never().is_none() {
                return pending().await;
            }
        }
    }
    let (database, messages) = (Inbox::with_stream(), stream(2, 2));
    let consumer = inbox(sqlx_pool(&database))
        .consumer("stream", handler, ())
        .timeout(Duration::from_secs(3));
    let outcomes = consumer.process_batch(&messages).await.unwrap();
    assert_eq!(outcomes, [Outcome::Retry, Outcome::DeadLetter]);
    assert_eq!(database.count("ledger"), 1);
}

/// In an aborted transaction, `begin()` fails, and sqlx queues a ROLLBACK. It is sent with the next statement.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_nested_begin_is_an_ordinary_failure_unless_the_handler_goes_on() {
    async fn handler(db: &mut PgConnection, message: &Message<'_>, (): ()) -> sqlx::Result<()> {
        let ignored = match &*message.id {
            // It meets the lock_timeout of a batch, and does nothing by itself.
            "000" => "SELECT pg_advisory_xact_lock(1) WHERE current_setting('lock_timeout') <> '0'",
            "001" => "SELECT",
            _ => "SELECT 1 / 0",
        };
        _ = sqlx::raw_sql(ignored).execute(&mut *db).await;
        if message.id == "003" {
            drop(db.begin().await);
            _ = consumer::write(db, message, ()).await;
        }
        let mut nested = db.begin().await?;
        consumer::write(&mut nested, message, ()).await?;
        nested.commit().await
    }
    let database = Inbox::with_stream();
    let rival = database.connect().await;
    rival
        .batch_execute("SELECT pg_advisory_lock(1)")
        .await
        .unwrap();
    let consumer = inbox(sqlx_pool(&database))
        .consumer("stream", handler, ())
        .batch_size(4);
    assert_eq!(
        consumer.process_batch(&stream(4, 4)).await.unwrap(),
        [
            Outcome::Processed,
            Outcome::Processed,
            Outcome::Retry,
            Outcome::DeadLetter
        ]
    );
    assert_eq!(database.ledger(), ["000", "001", "003"]);
}

/// The first handler that is second in a transaction ends it, and stops the workers.
#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_does_not_give_back_a_message_that_has_ended_its_batch() {
    type State = (Arc<AtomicI64>, CancellationToken);
    async fn handler(
        db: &mut Transaction<'_>,
        _: &Message<'_>,
        (last, stop): State,
    ) -> Result<(), HandlerError> {
        let id = db
            .query_typed_one("SELECT txid_current()", &[])
            .await?
            .get(0);
        if last.swap(id, SeqCst) == id && !stop.is_cancelled() {
            stop.cancel();
            db.batch_execute("ROLLBACK").await?;
        }
        Ok(())
    }
    let (database, stop) = (Inbox::new(), CancellationToken::new());
    let consumer =
        inbox(database.pool(2)).consumer("billing", handler, (Arc::default(), stop.clone()));
    let mut sent = 0;
    // A slow machine needs more rounds until the workers use batches, and a new consumer tries them sooner.
    while !stop.is_cancelled() {
        database.execute(&format!("SELECT inbox_put('billing', ({sent} + n)::text, NULL, '') FROM generate_series(1, 20) AS n"));
        sent += 20;
        let is_over = async {
            while !stop.is_cancelled() && database.count("inbox_messages") > 0 {
                stop.run_until_cancelled(tokio::time::sleep(Duration::from_millis(50)))
                    .await;
            }
        };
        consumer
            .clone()
            .batch_size(8)
            .work(1, is_over)
            .await
            .unwrap();
    }
    assert_eq!(database.count(ENDED), 1);
}
