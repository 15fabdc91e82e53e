//! Uses what the client 0.7.0 has added to that of 0.6.0, or does differently. If this fails, a
//! program of a user does too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::time::Duration;

use sequential_inbox::{Consumer, HandlerError, HandlerFuture, Message, Status};
use tokio::signal::unix::{SignalKind, signal};
use tokio_postgres::{Client, NoTls, Transaction};
use tokio_util::sync::CancellationToken;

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

/// A plain consumer, which installs the inbox at every start.
async fn audit() -> Result<(), HandlerError> {
    let audit = Consumer::new("audit").in_schema("inbox");
    let audit = audit.give_up_after(1);
    let mut client = connect().await?;
    audit.install(&mut client).await?;

    // An id with a NUL is written in hexadecimal, also for the handler.
    let (message, mut seen) = (Message::new("noted", "a\0b", b""), String::new());
    let processing = audit.process(&mut client, &message, |_, it| {
        seen = it.id.to_string();
        Box::pin(async { Ok(()) })
    });
    assert_eq!(processing.await?.status, Status::Processed);
    assert_eq!(seen, r"\x610062");

    // The repetition records the failure of a handler that has lost its connection.
    let (message, mut calls) = (Message::new("noted", "lost", b""), 0);
    for expected in [None, Some(Status::DeadLetter)] {
        let (audit, mut client) = (audit.clone(), connect().await?);
        let processing = audit.process(&mut client, &message, |tx, _| {
            calls += 1;
            let end = "SELECT pg_terminate_backend(pg_backend_pid())";
            Box::pin(async move { Ok(tx.batch_execute(end).await?) })
        });
        assert_eq!(processing.await.ok().map(|it| it.status), expected);
    }
    assert_eq!(calls, 1);

    // A take that fails postpones its message. Here, another session has its claim for too long.
    let (message, other) = (Message::new("noted", "busy", b""), connect().await?);
    let claim = "BEGIN; SELECT inbox.inbox_claim('audit', 'busy')";
    other.batch_execute(claim).await?;
    let pid = client.query_one("SELECT pg_backend_pid()", &[]).await?;
    let cancel = format!(
        "DO $$ BEGIN
             WHILE pg_blocking_pids({0}) = '{{}}' LOOP PERFORM pg_sleep(0.01); END LOOP;
             PERFORM pg_cancel_backend({0});
         END $$; ROLLBACK",
        pid.get::<_, i32>(0)
    );
    let processing = audit.process(&mut client, &message, handle);
    let (outcome, cancelled) = tokio::join!(processing, other.batch_execute(&cancel));
    cancelled?;
    assert_eq!(outcome?.status, Status::Postponed);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    let (mut sigterm, stop) = (signal(SignalKind::terminate())?, CancellationToken::new());
    audit().await?;

    let billing = Consumer::new("billing").in_schema("inbox");
    let billing = billing.retry_after(Duration::from_secs(3600));
    let billing = billing.stop_with(stop.clone());
    let mut client = connect().await?;
    for id in ["evt-1", "evt-2", "evt-1"] {
        let message = Message::new("order.paid", id, b"{}").context("order-4711");
        match billing.process(&mut client, &message, handle).await {
            Ok(outcome) => assert_eq!(outcome.status, Status::NotTaken),
            Err(error) => assert!(error.is_stored()),
        }
    }
    // Only now, because the redelivery would have taken a retry that is due.
    let retry = "SELECT inbox.inbox_retry(id) FROM inbox.inbox_messages
                 WHERE idempotence_id = 'evt-1'";
    client.batch_execute(retry).await?;
    tokio::spawn(async move {
        sigterm.recv().await;
        stop.cancel();
    });
    assert_eq!(billing.work(connect, 2, handle).await?.processed, 2);
    Ok(())
}
