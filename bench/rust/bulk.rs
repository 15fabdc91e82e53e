//! The variants of the guide's service with a bulk handler.

use std::{
    collections::HashSet,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::bail;
use sequential_inbox_client::{HandlerError, Inbox, Message, Permanent};
use sqlx::{Connection, PgConnection};

use super::{bulk_handler::reserve_all, main};
use crate::{acquire, by_hand, connect, fail_sometimes, is_chosen, serve};

// As in the guide's service.
const CONCURRENCY: usize = 4;
const LIST_SIZE: usize = 500;

/// The hand-written loop is slower with four lanes, and hardly faster with sixteen.
const LANES: usize = 8;

pub(crate) fn run(variant: Option<&str>) -> anyhow::Result<()> {
    variant.map_or_else(main, run_variant)
}

#[tokio::main]
async fn run_variant(variant: &str) -> anyhow::Result<()> {
    let pool = connect().await?;
    match variant {
        "failing" | "hinting" => {
            let orders =
                Inbox::new(pool).bulk_consumer("orders", reserve_or_fail, variant == "hinting");
            serve(orders.concurrency(CONCURRENCY), async |_| Ok(())).await
        }
        "slow" => {
            let orders = Inbox::new(pool).bulk_consumer("orders", reserve_slowly, ());
            serve(orders.concurrency(CONCURRENCY), async |_| Ok(())).await
        }
        "by-hand" => {
            by_hand::receive(acquire(&pool, LANES).await?, LIST_SIZE, |db, it| {
                Box::pin(claim_and_handle(db, it))
            })
            .await
        }
        "conditions" | "timed-conditions" => {
            let steps = Inbox::new(pool).bulk_consumer("steps", reserve_all, ());
            let is_timed = variant == "timed-conditions";
            serve(steps.concurrency(CONCURRENCY), async |it| {
                identify_step(it, is_timed)
            })
            .await
        }
        _ => bail!("unknown variant: {variant}"),
    }
}

/// The second part of an id is the message's place in its order, which ../src/conditions.rs declares. The time of the poll
/// becomes a fourth part, which a topic with resends cannot afford.
fn identify_step(message: &mut Message<'_>, is_timed: bool) -> Result<(), HandlerError> {
    let step = match message.id.split('/').nth(1) {
        Some("1") => "placed",
        Some("2") => "paid",
        _ => "shipped",
    };
    message.message_type = step.into();
    if is_timed {
        let now = UNIX_EPOCH.elapsed()?.as_secs_f64();
        message.id = format!("{}/{now:.4}", message.id).into();
    }
    Ok(())
}

async fn reserve_or_fail(
    db: &mut PgConnection,
    messages: &[Message<'_>],
    gives_hint: bool,
) -> anyhow::Result<()> {
    reserve_all(db, messages, ()).await?;
    messages.iter().try_for_each(|it| match fail_sometimes(it) {
        // By itself, the message fails as it does without a hint, so that only the search differs.
        Err(error) if gives_hint && messages.len() > 1 => {
            Err(Permanent::new(error).about(it).into())
        }
        result => result,
    })
}

/// The wait stands for a locked row, or for a call of another service.
async fn reserve_slowly(
    db: &mut PgConnection,
    messages: &[Message<'_>],
    (): (),
) -> anyhow::Result<()> {
    if messages.iter().any(is_chosen) {
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    reserve_all(db, messages, ()).await
}

async fn claim_and_handle(db: &mut PgConnection, mut list: Vec<Message<'_>>) -> anyhow::Result<()> {
    const CLAIM: &str =
        "INSERT INTO seen SELECT 'orders', unnest($1) ON CONFLICT DO NOTHING RETURNING id";
    let mut transaction = db.begin().await?;
    let claim = sqlx::query_scalar(CLAIM).bind(Vec::from_iter(list.iter().map(|it| &*it.id)));
    let mut new = HashSet::<String>::from_iter(claim.fetch_all(&mut *transaction).await?);
    list.retain(|it| new.remove(&*it.id));
    reserve_all(&mut transaction, &list, ()).await?;
    Ok(transaction.commit().await?)
}
