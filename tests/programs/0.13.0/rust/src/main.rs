//! Uses what the client 0.13.0 has added to that of 0.12.0. If this fails, a program of a user does
//! too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::{
    sync::mpsc::{Sender, channel},
    time::Duration,
};

use anyhow::{Result, bail};
use sequential_inbox_client::{Inbox, Message, Permanent, Postpone, consumer::Outcome};
use sqlx::{PgConnection, PgPool};
use tokio::signal::unix::{SignalKind, signal};

async fn name_the_bad_one(
    _: &mut PgConnection,
    list: &[Message<'_>],
    calls: Sender<usize>,
) -> Result<()> {
    calls.send(list.len())?;
    for message in list {
        match &*message.id {
            "bad" => bail!(Permanent::new("unknown product").about(message)),
            "early" => bail!(Postpone::new(Duration::from_secs(3600)).about(message)),
            _ => {}
        }
    }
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
    let inbox = Inbox::new(PgPool::connect(&std::env::var("DATABASE_URL")?).await?);

    let (sender, calls) = channel();
    let checks = inbox.bulk_consumer("checks", name_the_bad_one, sender);
    for (id, outcome) in [("bad", Outcome::DeadLetter), ("early", Outcome::Postponed)] {
        let ids = (0..5).map(|it| {
            if it == 2 {
                id.to_owned()
            } else {
                format!("{id}-{it}")
            }
        });
        let messages = Vec::from_iter(ids.map(|it| Message::new("checked", it, b"{}")));
        assert_eq!(checks.process_batch(&messages).await?[2], outcome);
        assert_eq!(Vec::from_iter(calls.try_iter()), [5, 2, 1, 2]);
    }

    let billing = inbox.consumer("billing", book, ()).backoff(Duration::ZERO);
    for id in ["evt-1", "evt-2"] {
        billing
            .put(&Message::new("order.paid", id, b"{}").context("order-4711"))
            .await?;
    }
    Ok(billing.work(1, async move { sigterm.recv().await }).await?)
}
