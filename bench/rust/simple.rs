//! The variants of the guide's service with a transaction for each message.

use anyhow::bail;
use sequential_inbox_client::{Inbox, Message};
use sqlx::{Connection, PgConnection};

use super::{handler::reserve, main};
use crate::{by_hand, connect, fail_sometimes, serve};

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
        "by-hand" => {
            return by_hand::receive(&pool, CONCURRENCY, 1, |db, it| {
                Box::pin(claim_and_handle(db, it))
            })
            .await;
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

async fn claim_and_handle(db: &mut PgConnection, messages: Vec<Message<'_>>) -> anyhow::Result<()> {
    const CLAIM: &str = "INSERT INTO seen VALUES ('orders', $1) ON CONFLICT DO NOTHING";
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
