//! Uses what the client 0.11.0 has added to that of 0.10.0. If this fails, a program of a user does
//! too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use sequential_inbox_client::{Inbox, Message, consumer::Outcome};
use sqlx::{PgConnection, PgPool};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::Barrier,
};

/// Each visit waits for the other one, so both contexts must run at once.
async fn book(db: &mut PgConnection, message: &Message<'_>, visits: Arc<Barrier>) -> Result<()> {
    if message.id.starts_with("visit") {
        visits.wait().await;
        return Ok(());
    }
    let insert = sqlx::query("INSERT INTO ledger (message_id, context) VALUES ($1, $2)");
    let insert = insert.bind(&*message.id).bind(message.context.as_deref());
    insert.execute(db).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let billing = Inbox::new(pool)
        .consumer("billing", book, Arc::new(Barrier::new(2)))
        .concurrency(16_usize)
        .backoff(Duration::ZERO);

    let messages = [
        ("visit-1", "ann"),
        ("evt-1", "order-4711"),
        ("visit-2", "bob"),
        ("evt-2", "order-4711"),
    ]
    .map(|(id, context)| Message::new("order.paid", id, b"{}").context(context));
    let reader = billing.clone();
    let outcomes = tokio::spawn(async move { reader.process_batch(&messages).await }).await??;
    assert_eq!(outcomes[..2], [Outcome::Processed, Outcome::Retry]);
    assert_eq!(outcomes[2..], [Outcome::Processed, Outcome::NotTaken]);

    Ok(billing.work(4, async move { sigterm.recv().await }).await?)
}
