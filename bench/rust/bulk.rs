//! The variants of the guide's service with a bulk handler.

use std::collections::HashSet;

use anyhow::bail;
use futures_util::future::try_join_all;
use sequential_inbox_client::{Inbox, Message, Permanent};
use sqlx::{PgConnection, PgPool};
use tokio_util::sync::CancellationToken;

use super::{CONCURRENCY, POLL_SIZE, bulk_handler::reserve_all, conditions, main, read, receive};
use crate::{by_hand, connect, fail_sometimes, with_workers};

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
            receive(
                &with_workers(orders, CONCURRENCY),
                &CancellationToken::new(),
            )
            .await
        }
        "by-hand" => by_hand::receive(POLL_SIZE, read, async |it| process(&pool, it).await).await,
        "conditions" => conditions::receive(pool).await,
        _ => bail!("unknown variant: {variant}"),
    }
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

/// Divides a poll into as many lists as the client does: each has at least about 100 messages.
async fn process(pool: &PgPool, groups: Vec<Vec<Message<'_>>>) -> anyhow::Result<()> {
    let count = (groups.iter().map(Vec::len).sum::<usize>() / 100).clamp(1, CONCURRENCY);
    let mut lists = vec![Vec::new(); count];
    for (number, group) in groups.into_iter().enumerate() {
        lists[number % count].extend(group);
    }
    try_join_all(lists.into_iter().map(|it| claim_and_handle(pool, it))).await?;
    Ok(())
}

async fn claim_and_handle(pool: &PgPool, mut list: Vec<Message<'_>>) -> anyhow::Result<()> {
    const CLAIM: &str =
        "INSERT INTO seen SELECT 'orders', unnest($1) ON CONFLICT DO NOTHING RETURNING id";
    let mut transaction = pool.begin().await?;
    let claim = sqlx::query_scalar(CLAIM).bind(Vec::from_iter(list.iter().map(|it| &*it.id)));
    let mut new = HashSet::<String>::from_iter(claim.fetch_all(&mut *transaction).await?);
    list.retain(|it| new.remove(&*it.id));
    reserve_all(&mut transaction, &list, ()).await?;
    Ok(transaction.commit().await?)
}
