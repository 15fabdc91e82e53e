//! The client 0.16.0 has added no public item. With a `concurrency` above 1, its Kafka loop reads on, and still runs the
//! workers. If this fails, a program of a user does too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::time::Duration;

use anyhow::Result;
use sequential_inbox_client::{
    Inbox, Message,
    kafka::{ClientConfig, Kafka},
};
use sqlx::{PgConnection, PgPool};
use tokio::signal::unix::{SignalKind, signal};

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
    let inbox = Inbox::new(PgPool::connect(&std::env::var("DATABASE_URL")?).await?);
    let billing = inbox.consumer("billing", book, ());
    let billing = billing.backoff(Duration::ZERO).concurrency(2);
    for id in ["evt-1", "evt-2"] {
        billing
            .put(&Message::new("order.paid", id, b"{}").context("order-4711"))
            .await?;
    }

    // The broker is librdkafka's own mock, and stays empty. The call's workers process the two messages.
    let mut config = ClientConfig::new();
    config
        .set("test.mock.num.brokers", "1")
        .set("group.id", "shop");
    let kafka = Kafka::new(&config, ["orders"]);
    Ok(kafka.run(&billing, sigterm.recv()).await?)
}
