//! After a COPY that went wrong, both drivers can read each answer one statement late. Slow answers make that certain.

use std::{assert_matches, time::Duration};

use anyhow::{Result, bail};
use sequential_inbox_client::{
    Message,
    consumer::{
        Outcome::{Processed, Retry},
        Pool,
    },
    inbox::{Handled, Key},
};
use sqlx::PgConnection;
use tokio_postgres::{Client, Transaction};

use crate::{consumer::inbox, proxy::Proxy, setting::Inbox};

const DELAY: Duration = Duration::from_millis(10);

/// The payload says what follows the handler's write. The server refuses this COPY before it takes any data.
async fn refused(db: &mut Transaction<'_>, message: &Message<'_>, (): ()) -> Result<()> {
    const COPY: &str = "COPY archive FROM STDIN";
    let insert = format!("INSERT INTO ledger VALUES ('{}')", message.id);
    db.batch_execute(&insert).await?;
    match &*message.payload {
        b"returns" => _ = db.copy_in::<_, &[u8]>(COPY).await?,
        b"goes on" => {
            db.batch_execute(&insert).await?;
            _ = db.transaction().await?.copy_in::<_, &[u8]>(COPY).await;
        }
        _ => {}
    }
    Ok(())
}

async fn check_refused<P: Pool<Driver = Client>>(pool: fn(&Proxy<'_>) -> P) {
    let database = Inbox::new();
    database.execute("ALTER TABLE ledger ADD UNIQUE (entry) INITIALLY DEFERRED");
    let proxy = Proxy::with_delay(&database, DELAY);
    let consumer = inbox(pool(&proxy)).consumer("notes", refused, ());
    for how in ["goes on", "returns"] {
        let bad = Message::new("noted", how, how.as_bytes());
        let good = Message::new("noted", format!("after {how}"), b"");
        let first = Message::new("noted", format!("before {how}"), b"");
        let outcomes = consumer.process_batch(&[first, bad, good]).await;
        assert_eq!(outcomes.unwrap(), [Processed, Retry, Processed], "{how}");
    }
    assert_eq!(
        database.ledger(),
        [
            "before goes on",
            "after goes on",
            "before returns",
            "after returns"
        ]
    );
    assert_eq!(database.count("inbox_messages WHERE attempts = 1"), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_copy_is_retried_with_deadpool() {
    check_refused(|it| it.deadpool()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_copy_is_retried_with_bb8() {
    check_refused(|it| it.bb8()).await;
}

/// The server passes the check, but the work may have acted on the answers of other statements.
#[tokio::test(flavor = "multi_thread")]
async fn key_process_commits_nothing_after_a_misread_check() {
    let database = Inbox::new();
    let proxy = Proxy::with_delay(&database, DELAY);
    let mut client = proxy.deadpool().get().await.unwrap();
    let (tx, message) = (
        client.transaction().await.unwrap(),
        Message::new("noted", "a", b"goes on"),
    );
    let result = Key::new("notes", "a").process(tx, &message, async |db| {
        Ok(refused(db, &message, ()).await?)
    });
    assert_matches!(result.await, Ok(Handled::Failed(_)) | Err(_));
    assert_eq!(database.count("ledger"), 0);
}

/// Drops the call while the proxy holds each of its answers in turn. The application then uses the connection.
async fn drop_at_each_answer<P: Pool>(
    pool: fn(&Proxy<'_>) -> P,
    process: impl AsyncFn(P, &Message<'_>),
    select_seven: impl AsyncFn(P) -> Result<i32>,
) {
    let database = Inbox::new();
    for number in 1.. {
        let proxy = Proxy::with_delay(&database, DELAY);
        let (pool, message) = (
            pool(&proxy),
            Message::new("noted", number.to_string(), b"returns"),
        );
        let held = tokio::select! {
            held = proxy.hold_answer(number) => held.unwrap(),
            () = process(pool.clone(), &message) => return assert!(number > 6, "the call had {number} answers"),
        };
        _ = held.send(());
        assert_eq!(
            select_seven(pool).await.unwrap(),
            7,
            "after answer {number}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_call_leaves_no_late_answers_with_sqlx() {
    async fn handler(db: &mut PgConnection, _: &Message<'_>, (): ()) -> Result<()> {
        drop(db.copy_in_raw("COPY ledger FROM STDIN").await?);
        bail!("no")
    }
    drop_at_each_answer(
        |it| it.sqlx_pool(),
        async |pool, it| _ = inbox(pool).consumer("notes", handler, ()).process(it).await,
        async |pool| Ok(sqlx::query_scalar("SELECT 7").fetch_one(&pool).await?),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_call_leaves_no_late_answers_with_deadpool() {
    drop_at_each_answer(
        |it| it.deadpool(),
        async |pool, it| _ = inbox(pool).consumer("notes", refused, ()).process(it).await,
        async |pool| Ok(pool.get().await?.query_one("SELECT 7", &[]).await?.get(0)),
    )
    .await;
}
