//! Uses each public item that the client 0.6.0 has in addition to those of 0.5.0. If this fails, a
//! program of a user does too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::time::Duration;

use sequential_inbox::{
    Consumer, HandlerError, HandlerFuture, Message, Status,
    inbox::{self, Polled, Recorded, Retries},
};
use tokio::signal::unix::{SignalKind, signal};
use tokio_postgres::{NoTls, Transaction};

fn handle<'t>(tx: &'t Transaction<'t>, it: &'t Message<'_>) -> HandlerFuture<'t> {
    Box::pin(async move {
        if !it.json::<serde_json::Value>()?.is_object() {
            return Err(it.failed_permanently("no object"));
        }
        let sql = "INSERT INTO ledger (message_id, context, payload) VALUES ($1, $2, $3)";
        tx.execute(sql, &[&it.id, &it.context, &it.payload]).await?;
        Ok(())
    })
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let database = std::env::var("DATABASE_URL")?;
    let (mut client, connection) = tokio_postgres::connect(&database, NoTls).await?;
    tokio::spawn(connection);
    client
        .batch_execute("SET search_path = inbox, public")
        .await?;
    let billing = Consumer::new("billing");
    let [first, second] =
        ["evt-1", "evt-2"].map(|id| Message::new("order.paid", id, b"{}").context("order-4711"));
    let (lease, no_delay) = (Duration::from_secs(3600), Duration::ZERO);
    let retries = Retries {
        max_attempts: Retries::default().max_attempts,
        backoff: no_delay,
    };

    let processing = billing.process(&mut client, &first, |_, it| {
        Box::pin(async move { Err(it.postponed(no_delay)) })
    });
    assert_eq!(processing.await?.status, Status::Postponed);
    for (message, is_new) in [(&second, true), (&first, false)] {
        let tx = client.transaction().await?;
        assert_eq!(inbox::put("billing", message).run(&tx).await?, is_new);
        tx.commit().await?;
    }

    for attempts in [0_u32, 1] {
        let tx = client.transaction().await?;
        let polled: Polled = inbox::poll("billing", 1, lease, retries)
            .run(&tx)
            .await?
            .remove(0);
        tx.commit().await?;
        assert_eq!(
            (polled.message.attempts, polled.is_alone),
            (attempts, false)
        );

        let tx = client.transaction().await?;
        assert!(inbox::take("billing", &polled.message).run(&tx).await?);
        if handle(&tx, &polled.message).await.is_ok() {
            inbox::done().run(&tx).await?;
            tx.commit().await?;
        } else {
            tx.rollback().await?;
            let tx = client.transaction().await?;
            let record = inbox::record_failure("billing", &polled.message, "no", None, retries);
            assert_eq!(record.run(&tx).await?, Recorded::Retry);
            tx.commit().await?;
        }
    }

    let tx = client.transaction().await?;
    let recorded = inbox::postpone("billing", &first, no_delay)
        .run(&tx)
        .await?;
    assert!(recorded == Recorded::Ignored && recorded != Recorded::DeadLetter);
    tx.commit().await?;
    assert_eq!(billing.sweep(&mut client, handle).await?.processed, 1);
    sigterm.recv().await;
    Ok(())
}
