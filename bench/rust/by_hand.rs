//! The Kafka loop of the hand-written inboxes. They have no retries and no dead letters, and end at the first error.
//!
//! Like the client's loop, it reads on while earlier messages run. A record's key chooses one of several *lanes*, which
//! keeps the order of each key. A lane is a task with a connection of its own, and runs whatever has gathered for it.

use std::{
    collections::{BTreeSet, HashMap},
    env,
    hash::{BuildHasher, RandomState},
};

use anyhow::bail;
use futures_util::{StreamExt, future::BoxFuture};
use rdkafka::{
    consumer::{Consumer as _, StreamConsumer},
    message::{Headers, Message as _, OwnedMessage},
};
use sequential_inbox_client::Message;
use sqlx::{PgConnection, PgPool};
use tokio::{sync::mpsc, task::JoinSet};

/// As in the client's loop.
const MOST_UNFINISHED: usize = 5000;
const POLL_SIZE: usize = 500;

/// Runs one transaction.
pub(crate) type Process =
    for<'t> fn(&'t mut PgConnection, Vec<Message<'t>>) -> BoxFuture<'t, anyhow::Result<()>>;

/// Each lane passes up to `list_size` messages at once to `process`.
pub(crate) async fn receive(
    pool: &PgPool,
    lanes: usize,
    list_size: usize,
    process: Process,
) -> anyhow::Result<()> {
    let topic = env::var("TOPIC")?;
    let kafka: StreamConsumer = crate::config()?
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.offset.store", "false")
        .create()?;
    kafka.subscribe(&[&topic])?;

    let (report, mut finished) = mpsc::unbounded_channel();
    let (mut tasks, mut senders) = (JoinSet::new(), Vec::new());
    for _ in 0..lanes {
        let (sender, records) = mpsc::unbounded_channel();
        tasks.spawn(run_lane(
            pool.clone(),
            records,
            list_size,
            process,
            report.clone(),
        ));
        senders.push(sender);
    }

    let (hasher, mut unfinished) = (RandomState::new(), Unfinished::default());
    let mut polls = kafka.stream().ready_chunks(POLL_SIZE);
    loop {
        tokio::select! {
            Some(poll) = polls.next(), if unfinished.count < MOST_UNFINISHED => for record in poll {
                let record = record?.detach();
                unfinished.add(&record);
                senders[hasher.hash_one(record.key()) as usize % lanes].send(record)?;
            },
            Some(records) = finished.recv() => for (partition, offset) in unfinished.finish(&records) {
                // This fails if a rebalance has taken the partition away, whose new owner then sees duplicates.
                _ = kafka.store_offset(&topic, partition, offset);
            },
            Some(ended) = tasks.join_next() => bail!("a lane has ended: {:?}", ended?),
        }
    }
}

async fn run_lane(
    pool: PgPool,
    mut records: mpsc::UnboundedReceiver<OwnedMessage>,
    list_size: usize,
    process: Process,
    report: mpsc::UnboundedSender<Vec<OwnedMessage>>,
) -> anyhow::Result<()> {
    let (mut connection, mut list) = (pool.acquire().await?, Vec::new());
    while records.recv_many(&mut list, list_size).await > 0 {
        process(&mut connection, list.iter().map(read).collect()).await?;
        report.send(std::mem::take(&mut list))?;
    }
    Ok(())
}

#[derive(Default)]
struct Unfinished {
    count: usize,
    /// For each partition, the offsets of the unfinished records, and that of the last record that was read.
    partitions: HashMap<i32, (BTreeSet<i64>, i64)>,
}

impl Unfinished {
    fn add(&mut self, record: &OwnedMessage) {
        let (offsets, last) = self.partitions.entry(record.partition()).or_default();
        offsets.insert(record.offset());
        *last = record.offset();
        self.count += 1;
    }

    /// Returns, for each partition of these records, the offset up to which all are finished.
    fn finish(&mut self, records: &[OwnedMessage]) -> HashMap<i32, i64> {
        self.count -= records.len();
        let finish_one = |record: &OwnedMessage| {
            let (offsets, last) = self.partitions.entry(record.partition()).or_default();
            offsets.remove(&record.offset());
            (
                record.partition(),
                offsets.first().map_or(*last, |it| it - 1),
            )
        };
        records.iter().map(finish_one).collect()
    }
}

/// The benchmark's records have only the header `id`.
fn read(record: &OwnedMessage) -> Message<'_> {
    let id = record.headers().and_then(|it| it.try_get(0)?.value);
    let [id, key] = [id, record.key()].map(|it| Message::text_of(it.unwrap_or_default()));
    Message::new("", id, record.payload().unwrap_or_default()).context(key)
}
