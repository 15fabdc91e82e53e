//! Connections that look alive, but on which a commit could mean nothing: they are inside a transaction, or sqlx has
//! left a COPY on them.

use std::mem;

use anyhow::{Result, ensure};
use futures_util::FutureExt;
use sequential_inbox_client::{
    Message,
    consumer::{
        Consumer,
        Outcome::{Processed, Retry},
        Pool,
    },
};
use sqlx::{Connection, PgConnection, PgPool, postgres::PgPoolOptions};

use crate::{
    consumer::{inbox, run_payload, write},
    drivers::sqlx_options,
    setting::{Inbox, stream},
};

pub fn pool_of_one(database: &Inbox) -> PgPool {
    PgPoolOptions::new()
        .max_connections(1)
        .connect_lazy_with(sqlx_options(database))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_transaction_in_the_pool_is_not_joined() {
    let (database, messages) = (Inbox::with_stream(), stream(2, 2));
    let pool = pool_of_one(&database);
    let forget = async || mem::forget(pool.acquire().await.unwrap().begin().await.unwrap());
    let consumer = inbox(pool.clone()).consumer("stream", write, ());
    forget().await;
    assert_eq!(consumer.process(&messages[0]).await.unwrap(), Processed);
    assert_eq!(database.ledger(), ["000"]);
    forget().await;
    consumer.put(&messages[1]).await.unwrap();
    assert_eq!(database.count("inbox_messages"), 1);

    let pool = PgPoolOptions::new()
        .max_connections(1)
        .after_connect(|it, _| Box::pin(async { it.begin().await.map(mem::forget) }))
        .connect_lazy_with(sqlx_options(&database));
    let error = inbox(pool)
        .consumer("stream", write, ())
        .process(&messages[0])
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("inside a transaction")
            && error.to_string().contains("test_pool"),
        "{error}"
    );
}

/// Neither driver knows of a BEGIN that was sent as SQL, so its COMMIT is a real one.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_commits_after_a_begin_that_the_driver_has_not_seen() {
    let database = Inbox::new();
    let message = Message::new("noted", "a", b"INSERT INTO ledger VALUES ('b')");
    let (sqlx, deadpool) = (pool_of_one(&database), database.pool(1));
    sqlx::raw_sql("BEGIN").execute(&sqlx).await.unwrap();
    deadpool
        .get()
        .await
        .unwrap()
        .batch_execute("BEGIN")
        .await
        .unwrap();
    let first = inbox(sqlx).consumer("first", write, ());
    let second = inbox(deadpool).consumer("second", run_payload, ());
    assert_eq!(first.process(&message).await.unwrap(), Processed);
    assert_eq!(second.process(&message).await.unwrap(), Processed);
    assert_eq!(database.count("ledger"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_work_of_such_a_transaction_is_not_committed() {
    async fn check<P: Pool>(consumer: Consumer<P>, abandon: impl AsyncFn()) {
        let messages = ["a", "b", "c", "d"].map(|id| Message::new("noted", id, b""));
        let mut errors = Vec::new();
        abandon().await;
        errors.push(consumer.process(&messages[0]).await.unwrap_err());
        abandon().await;
        errors.push(consumer.process_batch(&messages).await.unwrap_err());
        abandon().await;
        errors.push(consumer.put(&messages[0]).await.unwrap_err());
        abandon().await;
        errors.push(consumer.poll(1).await.unwrap_err());
        for error in errors {
            assert!(error.to_string().contains("test_pool"), "{error}");
        }
        assert_eq!(
            consumer.process_batch(&messages).await.unwrap(),
            [Processed; 4]
        );
    }
    const ABANDON: &str = "BEGIN; INSERT INTO ledger VALUES ('abandoned')";
    async fn nothing(_: &mut PgConnection, _: &[Message<'_>], (): ()) -> Result<()> {
        Ok(())
    }
    let database = Inbox::new();
    let (sqlx, deadpool) = (pool_of_one(&database), database.pool(1));
    let lists = inbox(sqlx.clone()).bulk_consumer("lists", nothing, ());
    check(lists, async || {
        _ = sqlx::raw_sql(ABANDON).execute(&sqlx).await.unwrap()
    })
    .await;
    let batches = inbox(deadpool.clone())
        .consumer("batches", run_payload, ())
        .batch_size(4);
    check(batches, async || {
        deadpool
            .get()
            .await
            .unwrap()
            .batch_execute(ABANDON)
            .await
            .unwrap()
    })
    .await;
    assert_eq!(database.count("ledger"), 0);
}

async fn spoil(db: &mut PgConnection, how: &str) -> sqlx::Result<()> {
    const COPY: &str = "COPY ledger (number) FROM STDIN";
    match how {
        "savepoint" => mem::forget(db.begin().await?),
        "copy" => drop(db.copy_in_raw(COPY).await?),
        "copy in a savepoint" => drop(db.begin().await?.copy_in_raw(COPY).await?),
        "copy of bad data" => _ = db.copy_in_raw(COPY).await?.send(&b"x\n"[..]).await?,
        "start of a copy" => drop(db.copy_in_raw(COPY).now_or_never()),
        // This COPY succeeds, so no error shows it. It is repeated in case the answer is there at once.
        "end of a copy" => {
            while db
                .copy_in_raw(COPY)
                .await?
                .finish()
                .now_or_never()
                .is_some()
            {}
        }
        "copy out" => drop(db.copy_out_raw("COPY ledger TO STDOUT").await?),
        _ => {}
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_leaves_a_copy_or_a_savepoint_is_retried() {
    async fn handler(db: &mut PgConnection, message: &Message<'_>, (): ()) -> Result<()> {
        write(db, message, ()).await?;
        spoil(db, str::from_utf8(&message.payload)?).await?;
        ensure!(!message.id.ends_with("Err"));
        Ok(())
    }
    let (database, mut expected) = (Inbox::with_stream(), Vec::new());
    let consumer = inbox(pool_of_one(&database)).consumer("notes", handler, ());
    for how in [
        "savepoint",
        "copy",
        "copy in a savepoint",
        "copy of bad data",
        "start of a copy",
        "end of a copy",
        "copy out",
    ] {
        for result in ["Ok", "Err"] {
            let bad = Message::new("noted", format!("{how}, {result}"), how.as_bytes());
            let good = Message::new("noted", expected.len().to_string(), b"");
            expected.push(good.id.to_string());
            let outcomes = consumer.process_batch(&[bad, good]).await;
            assert_eq!(outcomes.unwrap(), [Retry, Processed], "{how}, {result}");
        }
    }
    assert_eq!(database.ledger(), expected);
    assert_eq!(database.count("inbox_messages WHERE attempts = 1"), 14);
}
