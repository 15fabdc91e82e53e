//! The guide's service with other options, or with a hand-written inbox. It ends at the first error.

use std::{collections::HashMap, env, future, time::Duration};

use anyhow::bail;
use futures_util::{StreamExt, TryStreamExt, stream};
use rdkafka::{
    ClientConfig,
    consumer::{Consumer as _, StreamConsumer},
};
use sequential_inbox_client::{Inbox, Message};
use sqlx::{PgPool, postgres::PgPoolOptions};

use super::{handler::reserve, read};

const POLL_OF_THE_GUIDE: usize = 100;
const POLL_OF_THE_EXAMPLE: usize = 500;

#[tokio::main]
pub(super) async fn run(way: &str, concurrency: usize) -> anyhow::Result<()> {
    let options = PgPoolOptions::new().max_connections(21);
    let pool = options.connect(&env::var("DATABASE_URL")?).await?;
    let (poll_size, batch_size) = match way {
        "single" => (POLL_OF_THE_GUIDE, 1),
        "batches" => (POLL_OF_THE_EXAMPLE, 50),
        "by-hand" => {
            return receive(POLL_OF_THE_GUIDE, async |poll| {
                by_hand(&pool, poll, concurrency).await
            })
            .await;
        }
        _ => bail!("unknown way: {way}"),
    };
    let orders = Inbox::new(pool)
        .consumer("orders", reserve, ())
        .concurrency(concurrency)
        .batch_size(batch_size)
        .timeout(Duration::from_secs(20));
    tokio::spawn(orders.work(4, future::pending::<()>()));
    receive(poll_size, async |poll| {
        Ok(orders.process_batch(poll).await.map(drop)?)
    })
    .await
}

async fn receive(
    poll_size: usize,
    process: impl AsyncFn(&[Message<'_>]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let kafka: StreamConsumer = ClientConfig::new()
        .set("bootstrap.servers", env::var("BROKERS")?)
        .set("group.id", env::var("GROUP")?)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.offset.store", "false")
        .create()?;
    kafka.subscribe(&[&env::var("TOPIC")?])?;
    let mut polls = kafka.stream().ready_chunks(poll_size);
    while let Some(poll) = polls.next().await {
        let records = poll.into_iter().collect::<Result<Vec<_>, _>>()?;
        process(&Vec::from_iter(records.iter().map(read))).await?;
        for record in &records {
            kafka.store_offset_from_message(record)?;
        }
    }
    Ok(())
}

/// Runs the keys of a poll concurrently, the longest first, as the client does. It has no retries and no dead letters.
async fn by_hand(pool: &PgPool, poll: &[Message<'_>], concurrency: usize) -> anyhow::Result<()> {
    let mut groups = HashMap::<_, Vec<_>>::new();
    for message in poll {
        groups.entry(&message.context).or_default().push(message);
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(Vec::len);
    stream::iter(groups.iter().rev().map(Ok))
        .try_for_each_concurrent(concurrency, |group| claim_and_handle(pool, group))
        .await
}

async fn claim_and_handle(pool: &PgPool, group: &[&Message<'_>]) -> anyhow::Result<()> {
    const CLAIM: &str = "INSERT INTO seen VALUES ('orders', $1) ON CONFLICT DO NOTHING";
    for message in group {
        let mut transaction = pool.begin().await?;
        let claim = sqlx::query(CLAIM).bind(&*message.id);
        if claim.execute(&mut *transaction).await?.rows_affected() == 1 {
            reserve(&mut transaction, message, ()).await?;
        }
        transaction.commit().await?;
    }
    Ok(())
}
