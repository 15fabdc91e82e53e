//! Uses what the client 0.12.0 has added to that of 0.11.0. If this fails, a program of a user does
//! too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::sync::mpsc::{Sender, channel};

use anyhow::Result;
use sequential_inbox_client::{
    Inbox, Message,
    consumer::{BulkHandler, Consumer, Outcome},
};
use sqlx::{PgConnection, PgPool};
use tokio::signal::unix::{SignalKind, signal};

async fn book_all(db: &mut PgConnection, list: &[Message<'_>], calls: Sender<usize>) -> Result<()> {
    calls.send(list.len())?;
    sqlx::query("INSERT INTO ledger (message_id, context) SELECT * FROM unnest($1, $2)")
        .bind(Vec::from_iter(list.iter().map(|it| &*it.id)))
        .bind(Vec::from_iter(list.iter().map(|it| it.context.as_deref())))
        .execute(db)
        .await?;
    Ok(())
}

fn billing<H>(pool: PgPool, handler: H, calls: Sender<usize>) -> Consumer<PgPool>
where
    H: for<'t> BulkHandler<'t, &'t mut PgConnection, Sender<usize>>,
{
    Inbox::new(pool).bulk_consumer("billing", handler, calls)
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let (sender, calls) = channel();
    let billing = billing(pool, book_all, sender).concurrency(4);

    assert_eq!(Message::text_of(b"a\0b"), r"\x610062");
    let messages = [b"evt-1", b"evt-2"]
        .map(|id| Message::new("order.paid", Message::text_of(id), b"{}").context("order-4711"));
    let outcomes = billing.process_batch(&messages).await?;
    assert_eq!(outcomes, [Outcome::Processed; 2]);
    assert_eq!(Vec::from_iter(calls.try_iter()), [2, 1, 1]);

    Ok(billing.work(4, async move { sigterm.recv().await }).await?)
}
