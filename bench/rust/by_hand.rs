//! The Kafka loop of the hand-written inboxes, and of `Key::process`. It has no retries, and ends at the first error.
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
use tokio::{sync::mpsc, task::JoinSet};

/// As in the client's loop.
const MOST_UNFINISHED: usize = 5000;
const MOST_BYTES: usize = 64 << 20;
const POLL_SIZE: usize = 500;

pub(crate) const CLAIM: &str = "INSERT INTO seen VALUES ('orders', $1) ON CONFLICT DO NOTHING";

/// Runs one transaction.
pub(crate) type Process<C> =
    for<'t> fn(&'t mut C, Vec<Message<'t>>) -> BoxFuture<'t, anyhow::Result<()>>;

/// Each lane passes up to `list_size` messages at once to `process`.
pub(crate) async fn receive<C: Send + 'static>(
    connections: Vec<C>,
    list_size: usize,
    process: Process<C>,
) -> anyhow::Result<()> {
    let (topic, lanes) = (env::var("TOPIC")?, connections.len());
    let kafka: StreamConsumer = crate::config()?
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.offset.store", "false")
        .create()?;
    kafka.subscribe(&[&topic])?;

    let (report, mut finished) = mpsc::unbounded_channel();
    let (mut tasks, mut senders) = (JoinSet::new(), Vec::new());
    for connection in connections {
        let (sender, records) = mpsc::unbounded_channel();
        tasks.spawn(run_lane(
            connection,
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
            Some(poll) = polls.next(), if unfinished.has_room() => for record in poll {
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

async fn run_lane<C>(
    mut connection: C,
    mut records: mpsc::UnboundedReceiver<OwnedMessage>,
    list_size: usize,
    process: Process<C>,
    report: mpsc::UnboundedSender<Vec<OwnedMessage>>,
) -> anyhow::Result<()> {
    let mut list = Vec::new();
    while records.recv_many(&mut list, list_size).await > 0 {
        process(&mut connection, list.iter().map(read).collect()).await?;
        report.send(std::mem::take(&mut list))?;
    }
    Ok(())
}

#[derive(Default)]
struct Unfinished {
    count: usize,
    bytes: usize,
    /// For each partition, the offsets of the unfinished records, and that of the last record that was read.
    partitions: HashMap<i32, (BTreeSet<i64>, i64)>,
}

impl Unfinished {
    fn has_room(&self) -> bool {
        self.count < MOST_UNFINISHED && self.bytes < MOST_BYTES
    }

    fn add(&mut self, record: &OwnedMessage) {
        let (offsets, last) = self.partitions.entry(record.partition()).or_default();
        offsets.insert(record.offset());
        *last = record.offset();
        self.count += 1;
        self.bytes += record.payload().map_or(0, <[u8]>::len);
    }

    /// Returns, for each partition of these records, the offset up to which all are finished.
    fn finish(&mut self, records: &[OwnedMessage]) -> HashMap<i32, i64> {
        self.count -= records.len();
        let finish_one = |record: &OwnedMessage| {
            let (offsets, last) = self.partitions.entry(record.partition()).or_default();
            offsets.remove(&record.offset());
            self.bytes -= record.payload().map_or(0, <[u8]>::len);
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
