//! Uses what the client 0.10.0 has added to that of 0.9.0. If this fails, a program of a user does
//! too. So change the client, and not this file.
//!
//! It needs the schema of the program for 0.5.0, in which the first INSERT into the ledger fails.

use std::{collections::HashSet, time::Duration};

use anyhow::{Context, Result};
use sequential_inbox_client::{
    Message,
    inbox::{self, Key, TryClaim},
};
use sqlx::{Connection, PgConnection};
use tokio::signal::unix::{SignalKind, signal};

const SCHEMA: &str = "inbox";

/// Claims a message, and books it or records its failure. Returns whether it was booked.
async fn book(db: &mut PgConnection, id: &str) -> Result<bool> {
    let (key, mut tx) = (Key::new("ledger", id), db.begin().await?);
    if !key.claim().in_schema(SCHEMA).run(&mut *tx).await? {
        return Ok(false);
    }
    let mut work = tx.begin().await?;
    let insert = sqlx::query("INSERT INTO ledger (message_id, context) VALUES ($1, 'order-4711')");
    let is_booked = insert.bind(id).execute(&mut *work).await.is_ok();
    if is_booked {
        work.commit().await?;
    } else {
        work.rollback().await?;
        assert!(key.fail("refused").in_schema(SCHEMA).run(&mut *tx).await?);
    }
    tx.commit().await?;
    Ok(is_booked)
}

async fn fail_with_content(db: &mut PgConnection) -> Result<()> {
    let mut tx = db.begin().await?;
    let declare =
        r#"SELECT inbox.inbox_declare_sequence('order', '30 days', '[{"type": "placed"}]')"#;
    sqlx::query(declare).execute(&mut *tx).await?;
    let instance = inbox::sequence("order", "order-1").in_schema(SCHEMA);
    let key = Key::in_sequence("placed", "evt-3", instance.run(&mut *tx).await?);
    assert_eq!(
        HashSet::from([key, key, Key::new("placed", "evt-3")]).len(),
        2
    );
    match key.try_claim().in_schema(SCHEMA).run(&mut *tx).await? {
        TryClaim::Claimed => {}
        TryClaim::Duplicate | TryClaim::InFlight => anyhow::bail!("{key:?} is new"),
    }
    let content = Message::with_json("placed", "evt-3", &[10, 20])?;
    let failure = key.fail_with("sold out", &content, Some(Duration::ZERO));
    assert!(failure.in_schema(SCHEMA).run(&mut *tx).await?);
    tx.commit().await?;

    let mut tx = db.begin().await?;
    let next = inbox::next("order", None).in_schema(SCHEMA);
    let stored = next.run(&mut *tx).await?.context("the retry is due")?;
    assert_eq!(stored.message.parse::<Vec<i32>>()?, [10, 20]);
    Ok(tx.commit().await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let db = &mut PgConnection::connect(&std::env::var("DATABASE_URL")?).await?;
    fail_with_content(db).await?;
    assert!(!book(db, "evt-1").await?, "the first INSERT fails");
    assert!(book(db, "evt-1").await?, "the resend runs");
    assert!(!book(db, "evt-1").await?, "a duplicate does not");
    assert!(book(db, "evt-2").await?);
    sigterm.recv().await;
    Ok(())
}
