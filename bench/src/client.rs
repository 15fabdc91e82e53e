//! The Rust client. Each message takes an item out of stock.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{anyhow, ensure};
use futures_util::future::try_join_all;
use sequential_inbox_client::{Consumer, HandlerError, Message, Status};
use tokio_postgres::{Statement, Transaction};

use crate::{
    compare::{Comparison, quantile},
    server::{Server, Session},
};

const ITEMS: u32 = 10_000;

/// Messages in a batch.
const BATCH: usize = 100;

/// Connections for the latency.
const CONNECTIONS: usize = 8;

/// Messages a second for the latency.
const RATE: f64 = 1400.0;

/// A connection with everything that it needs to process messages.
struct Worker {
    session: Session,
    take: Statement,
    consumer: Consumer,
}

impl Worker {
    fn new(server: &Server) -> anyhow::Result<Self> {
        let mut session = server.connect()?;
        session.execute(&format!(
            "CREATE TABLE IF NOT EXISTS stock (item int PRIMARY KEY, pieces bigint)
                 WITH (fillfactor = 70);
             INSERT INTO stock SELECT g, 0 FROM generate_series(1, {ITEMS}) g ON CONFLICT DO NOTHING"
        ))?;
        let take = "UPDATE stock SET pieces = pieces - 1 WHERE item = $1::text::int";
        let take = session.prepare(take)?;
        let consumer = Consumer::plain("billing");
        Ok(Self {
            session,
            take,
            consumer,
        })
    }

    fn process(&mut self) -> anyhow::Result<()> {
        let Session { runtime, client } = &mut self.session;
        let take = &self.take;
        let message = new_message();
        let process = self
            .consumer
            .process(client, &message, |transaction, message| {
                Box::pin(async move { handle(transaction, take, &[message]).await })
            });
        let outcome = runtime.block_on(process)?;
        ensure!(outcome.status == Status::Processed, "{outcome:?}");
        Ok(())
    }

    fn process_batch(&mut self) -> anyhow::Result<()> {
        let Session { runtime, client } = &mut self.session;
        let take = &self.take;
        let messages: Vec<_> = (0..BATCH).map(|_| new_message()).collect();
        let process = self
            .consumer
            .process_batch(client, &messages, |transaction, messages| {
                Box::pin(handle(transaction, take, messages))
            });
        for result in runtime.block_on(process) {
            ensure!(
                result?.status == Status::Processed,
                "a message was not processed"
            );
        }
        Ok(())
    }
}

fn new_message() -> Message<'static> {
    let id = fastrand::u64(1_000_000_000_000_000_000..9_000_000_000_000_000_000);
    let item = fastrand::u32(1..=ITEMS);
    Message::new(
        "order.placed",
        id.to_string(),
        item.to_string().into_bytes(),
    )
}

/// Sends one UPDATE for each message, without waiting for the answer to the one before.
async fn handle(
    transaction: &Transaction<'_>,
    take: &Statement,
    messages: &[&Message<'_>],
) -> Result<(), HandlerError> {
    try_join_all(messages.iter().map(async |message| {
        let item = str::from_utf8(&message.payload)?;
        transaction.execute(take, &[&item]).await?;
        Ok(())
    }))
    .await
    .map(drop)
}

pub(crate) fn processing(server: &Server) -> anyhow::Result<String> {
    let mut batches = Worker::new(server)?;
    let mut single = Worker::new(server)?;
    let measure = |work: &mut dyn FnMut() -> anyhow::Result<()>, messages: usize| {
        let begin = Instant::now();
        let mut processed = 0;
        while begin.elapsed() < Duration::from_secs(server.seconds.into()) {
            work()?;
            processed += messages;
        }
        Ok(processed as f64 / begin.elapsed().as_secs_f64())
    };
    let comparison = Comparison {
        inbox: "the Rust client's `process_batch`, 100 messages that each update a row",
        other: "`process`",
        clients: 1,
        unit: "/s",
    };
    comparison.run(
        server,
        [
            &mut || measure(&mut || batches.process_batch(), BATCH),
            &mut || measure(&mut || single.process(), 1),
        ],
    )
}

pub(crate) fn latency(server: &Server) -> anyhow::Result<String> {
    let workers = (0..CONNECTIONS).map(|_| Worker::new(server));
    let mut workers = workers.collect::<anyhow::Result<Vec<_>>>()?;
    offer(&mut workers, 1.0)?;
    let seconds = server.rounds as f64 * f64::from(server.seconds);
    let mut latencies = offer(&mut workers, seconds)?;
    let [median, p95, p99] = [0.5, 0.95, 0.99].map(|part| quantile(&mut latencies, part));
    Ok(format!(
        "\nIf {RATE} messages arrive each second, the Rust client commits half of them within \
         {median:.1} ms, 95 % within {p95:.1} ms and 99 % within {p99:.1} ms, over {CONNECTIONS} \
         connections.\n"
    ))
}

/// Lets messages arrive at random moments, however busy the workers are. Returns how long each one
/// took from its arrival to its commit, in milliseconds. So the wait for a free worker counts.
fn offer(workers: &mut [Worker], seconds: f64) -> anyhow::Result<Vec<f64>> {
    let mut arrivals: Vec<f64> = (0..(RATE * seconds) as usize)
        .map(|_| fastrand::f64() * seconds)
        .collect();
    arrivals.sort_by(f64::total_cmp);
    let next = AtomicUsize::new(0);
    let start = Instant::now();
    let work = |worker: &mut Worker| {
        let mut latencies = Vec::new();
        while let Some(&arrival) = arrivals.get(next.fetch_add(1, Ordering::Relaxed)) {
            let arrival = start + Duration::from_secs_f64(arrival);
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            worker.process()?;
            latencies.push(arrival.elapsed().as_secs_f64() * 1e3);
        }
        anyhow::Ok(latencies)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = workers
            .iter_mut()
            .map(|worker| scope.spawn(|| work(worker)))
            .collect();
        let mut all = Vec::new();
        for thread in threads {
            all.extend(thread.join().map_err(|_| anyhow!("a worker panicked"))??);
        }
        Ok(all)
    })
}
