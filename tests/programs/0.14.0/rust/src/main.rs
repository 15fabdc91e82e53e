//! Uses what the client 0.14.0 has added to that of 0.13.0, beside the call in `../../kafka`. If this fails,
//! a program of a user does too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::time::Duration;

use anyhow::Result;
use sequential_inbox_client::{Inbox, Message, consumer::Outcome};
use sqlx::{PgConnection, PgPool, postgres::PgPoolOptions};
use tokio::signal::unix::{SignalKind, signal};

async fn accept(_: &mut PgConnection, _: &Message<'_>, (): ()) -> Result<()> {
    Ok(())
}

async fn book(db: &mut PgConnection, message: &Message<'_>, (): ()) -> Result<()> {
    sqlx::query("INSERT INTO ledger (message_id, context) VALUES ($1, $2)")
        .bind(&*message.id)
        .bind(message.context.as_deref())
        .execute(db)
        .await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let url = std::env::var("DATABASE_URL")?;

    // Each test's rollback also removes the claim.
    for _ in ["first test", "second test"] {
        let pool = PgPoolOptions::new()
            .max_connections(1)
            .connect(&url)
            .await?;
        sqlx::raw_sql("BEGIN").execute(&pool).await?;
        let tested = Inbox::new(pool.clone()).consumer("tested", accept, ());
        let (tested, message) = (tested.test_pool(true), Message::new("checked", "a", b"{}"));
        assert_eq!(tested.process(&message).await?, Outcome::Processed);
        assert_eq!(tested.process(&message).await?, Outcome::NotTaken);
        sqlx::raw_sql("ROLLBACK").execute(&pool).await?;
    }

    let inbox = Inbox::new(PgPool::connect(&url).await?);
    let billing = inbox.consumer("billing", book, ()).backoff(Duration::ZERO);
    for id in ["evt-1", "evt-2"] {
        billing
            .put(&Message::new("order.paid", id, b"{}").context("order-4711"))
            .await?;
    }
    Ok(billing.work(1, async move { sigterm.recv().await }).await?)
}
