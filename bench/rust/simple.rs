//! The variants of the guide's service with a transaction for each message.

use anyhow::bail;
use sequential_inbox_client::{Inbox, Message};
use sqlx::{Connection, PgConnection};

use super::{handler::reserve, main};
use crate::{
    acquire,
    by_hand::{self, CLAIM},
    connect, fail_sometimes, key_of, require_processed, serve,
};

// As in the guide's service.
const CONCURRENCY: usize = 16;

pub(crate) fn run(variant: Option<&str>) -> anyhow::Result<()> {
    variant.map_or_else(main, run_variant)
}

#[tokio::main]
async fn run_variant(variant: &str) -> anyhow::Result<()> {
    let pool = connect().await?;
    let inbox = Inbox::new(pool.clone());
    let orders = match variant {
        "serial" => inbox.consumer("orders", reserve, ()),
        "failing" => inbox
            .consumer("orders", reserve_or_fail, ())
            .concurrency(CONCURRENCY),
        "batches" => inbox
            .consumer("orders", reserve, ())
            .concurrency(CONCURRENCY)
            .batch_size(50),
        "by-hand" => {
            let lanes = acquire(&pool, CONCURRENCY).await?;
            return by_hand::receive(lanes, 1, |db, it| Box::pin(claim_and_handle(db, it))).await;
        }
        "key" => {
            let lanes = acquire(&pool, CONCURRENCY).await?;
            return by_hand::receive(lanes, 1, |db, it| Box::pin(claim_with_key(db, it))).await;
        }
        _ => bail!("unknown variant: {variant}"),
    };
    serve(orders, async |_| Ok(())).await
}

async fn reserve_or_fail(
    db: &mut PgConnection,
    message: &Message<'_>,
    (): (),
) -> anyhow::Result<()> {
    reserve(db, message, ()).await?;
    fail_sometimes(message)
}

async fn claim_with_key(db: &mut PgConnection, messages: Vec<Message<'_>>) -> anyhow::Result<()> {
    for message in &messages {
        let work = async |db: &mut PgConnection| Ok(reserve(db, message, ()).await?);
        require_processed(
            key_of(message)
                .process(db.begin().await?, message, work)
                .await?,
        )?;
    }
    Ok(())
}

async fn claim_and_handle(db: &mut PgConnection, messages: Vec<Message<'_>>) -> anyhow::Result<()> {
    for message in &messages {
        let mut transaction = db.begin().await?;
        let claim = sqlx::query(CLAIM).bind(&*message.id);
        if claim.execute(&mut *transaction).await?.rows_affected() == 1 {
            reserve(&mut transaction, message, ()).await?;
        }
        transaction.commit().await?;
    }
    Ok(())
}
