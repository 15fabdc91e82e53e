//! Uses what the client 0.8.0 has added to that of 0.7.0, or does differently. If this fails, a
//! program of a user does too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::{cell::Cell, future::pending, sync::Mutex, time::Duration};

use sequential_inbox::{Consumer, HandlerError, HandlerFuture, Message, inbox};
use tokio::signal::unix::{SignalKind, signal};
use tokio_postgres::{Client, NoTls, Transaction};
use tokio_util::sync::CancellationToken;

const HOUR: Duration = Duration::from_secs(3600);

async fn connect() -> Result<Client, HandlerError> {
    let database = std::env::var("DATABASE_URL")?;
    let (client, connection) = tokio_postgres::connect(&database, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

fn handle<'t>(tx: &'t Transaction<'t>, it: &'t Message<'_>) -> HandlerFuture<'t> {
    Box::pin(async move {
        let sql = "INSERT INTO ledger (message_id, context, payload) VALUES ($1, $2, $3)";
        tx.execute(sql, &[&it.id, &it.context, &it.payload]).await?;
        Ok(())
    })
}

/// Workers in a spawned task, whose handler borrows from that task. It may run again after a batch.
async fn batches() -> Result<(), HandlerError> {
    let stop = CancellationToken::new();
    let audit = Consumer::new("audit").in_schema("inbox");
    let audit = audit.batch_size(8).stop_with(stop.clone());
    let mut client = connect().await?;
    let messages = Vec::from_iter((0..40).map(|n| Message::new("noted", n.to_string(), b"")));
    audit.put_batch(&mut client, &messages).await?;
    assert!(!audit.is_alive());

    let team = audit.clone();
    let workers = tokio::spawn(async move {
        let seen = Mutex::new(Vec::new());
        let working = team.work(connect, 2, |_, it| {
            Box::pin(async {
                assert!(team.is_alive());
                seen.lock().unwrap().push(it.id.to_string());
                Ok(())
            })
        });
        (working.await, seen.into_inner().unwrap())
    });
    let stored = "SELECT FROM inbox.inbox_messages WHERE name = 'audit'";
    while !client.query(stored, &[]).await?.is_empty() {
        tokio::task::yield_now().await;
    }
    stop.cancel();
    let (swept, seen) = workers.await?;
    assert_eq!(swept?.processed, 40);
    assert!(messages.iter().all(|it| seen.contains(&it.id.to_string())));
    assert!(!audit.is_alive());
    Ok(())
}

/// A handler that never ends is cancelled, and its message is given back. The future that connects
/// is not `Send`.
async fn shutdown() -> Result<(), HandlerError> {
    let stop = CancellationToken::new();
    let mailer = Consumer::new("mailer").in_schema("inbox").lease(HOUR);
    let mailer = mailer.shutdown_timeout(Duration::from_millis(50));
    let mailer = mailer.stop_with(stop.clone());
    let mut client = connect().await?;
    let message = Message::new("noted", "stuck", b"");
    mailer.put(&mut client, &message).await?;

    let local = || async {
        let attempts = Cell::new(0);
        let attempts = &attempts;
        let client = connect().await;
        attempts.set(1);
        client
    };
    let working = mailer.work(local, 1, |_, _| {
        stop.cancel();
        Box::pin(pending())
    });
    assert_eq!(working.await?.failed, 0);

    let tx = client.transaction().await?;
    let poll = inbox::poll("mailer", 1, HOUR, inbox::Retries::default());
    let polled = poll.in_schema("inbox").run(&tx).await?.remove(0);
    assert_eq!((polled.message.attempts, polled.is_alone), (0, false));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    let (mut sigterm, stop) = (signal(SignalKind::terminate())?, CancellationToken::new());
    batches().await?;
    shutdown().await?;

    let billing = Consumer::new("billing").in_schema("inbox");
    let billing = billing.retry_after(Duration::ZERO).batch_size(50);
    let billing = billing.shutdown_timeout(HOUR).stop_with(stop.clone());
    let billing = billing.poll_interval(Duration::from_millis(100));
    let mut client = connect().await?;
    for id in ["evt-1", "evt-2", "evt-1"] {
        let message = Message::new("order.paid", id, b"{}").context("order-4711");
        billing.put(&mut client, &message).await?;
    }
    tokio::spawn(async move {
        sigterm.recv().await;
        stop.cancel();
    });
    let swept = billing.work(connect, 2, handle).await?;
    assert_eq!((swept.processed, swept.failed), (2, 1));
    Ok(())
}
