//! A slow handler: one feeder that puts and many workers, against `process`.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use deadpool_postgres::{Manager, Pool};
use futures_util::future::try_join;
use sequential_inbox_client::{Consumer, HandlerError, Message};
use tokio_postgres::{Client, NoTls, Transaction};
use tokio_util::sync::CancellationToken;

use crate::{
    compare::{median_ratio, quantile, turns},
    server::{Server, Session},
    workload::{self, BATCH, CONTEXTS, EXTENSION, Producer},
};

const WORKERS: usize = 32;
const WAIT: Duration = Duration::from_millis(10);

async fn handle(transaction: &Transaction<'_>, message: &Message<'_>) -> Result<(), HandlerError> {
    tokio::time::sleep(WAIT).await;
    workload::handle(transaction, &[message]).await
}

async fn directly(client: &mut Client, messages: &[Message<'_>]) -> anyhow::Result<()> {
    let consumer = Consumer::new("arrival");
    for message in messages {
        consumer
            .process(client, message, |tx, message| Box::pin(handle(tx, message)))
            .await?;
    }
    Ok(())
}

async fn with_workers(
    feeder: &mut Client,
    pool: &Pool,
    messages: &[Message<'_>],
) -> anyhow::Result<()> {
    let stop = CancellationToken::new();
    let consumer = Consumer::new("arrival").stop_with(stop.clone());
    let feed = async {
        for batch in messages.chunks(BATCH) {
            consumer.put_batch(feeder, batch).await?;
        }
        Ok(())
    };
    let left = AtomicUsize::new(messages.len());
    let work = consumer.work(
        || pool.get(),
        WORKERS,
        |tx, message| {
            // The workers finish the messages that they have begun.
            if left.fetch_sub(1, Ordering::Relaxed) == 1 {
                stop.cancel();
            }
            Box::pin(handle(tx, message))
        },
    );
    try_join(feed, work).await?;
    Ok(())
}

pub(crate) fn slow_handler(server: &Server) -> anyhow::Result<String> {
    let mut session = workload::create(server, "workers", EXTENSION)?;
    let manager = Manager::new(server.cluster.dsn_of("workers").parse()?, NoTls);
    let pool = Pool::builder(manager).max_size(WORKERS + 1).build()?;
    let counts = if server.is_quick {
        [20, 500]
    } else {
        [50, 5000]
    };
    let mut total = 0;
    let mut rates = turns(server.rounds, 2, |side| {
        let Session { runtime, client } = &mut session;
        let messages = Producer::new("arrival", CONTEXTS).healthy(counts[side]);
        let begin = Instant::now();
        match side {
            0 => runtime.block_on(directly(client, &messages))?,
            _ => runtime.block_on(with_workers(client, &pool, &messages))?,
        }
        total += messages.len();
        Ok(messages.len() as f64 / begin.elapsed().as_secs_f64())
    })?;
    workload::verify(&mut session, total)?;
    let ratio = median_ratio(&rates[1], &rates[0]);
    let rate = quantile(&mut rates[1], 0.5);
    Ok(format!(
        "\nWith a {WAIT:?} handler, one feeder and {WORKERS} workers process {rate:.0} messages/s \
         in order: {ratio:.1} times the rate of `process`.\n"
    ))
}
