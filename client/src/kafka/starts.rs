//! What the inbox has said about each partition when the loop began to read it.
//!
//! A record that crashes the process leaves no trace, and comes again. The inbox can count crashes only for a stored
//! message. So from the third start at the same record on, a partition is *under suspicion* (K3): the messages that the
//! loop reads from it are stored instead of run, until a new one has been stored.
//!
//! The answer also has two limits, below which a record may have been read before and forgotten since (K8).

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use rdkafka::message::{BorrowedMessage, Message as _};
use tracing::warn;

use super::{
    calls::{Stamped, Start},
    record::place,
};
use crate::inbox::text::as_ascii;

/// So many starts at one record are ordinary.
const ORDINARY_STARTS: u32 = 2;

pub(super) struct Starts {
    /// The group's name, in characters that every database has.
    pub(super) group: String,
    /// Tells this loop from all others, so that it counts only once at each record.
    pub(super) reader: String,
    topics: HashMap<String, HashMap<i32, Partition>>,
    /// How many messages were read under suspicion.
    pub(super) suspects: usize,
}

#[derive(Default)]
struct Partition {
    /// Whether the inbox has been asked since the partition was assigned or rewound.
    is_started: bool,
    start: Start,
    /// The processor clears this when it has stored a new message.
    suspicion: Arc<AtomicBool>,
}

pub(super) fn stamped(record: &BorrowedMessage<'_>) -> Stamped {
    (place(record), timestamp_of(record))
}

fn timestamp_of(record: &BorrowedMessage<'_>) -> i64 {
    record.timestamp().to_millis().unwrap_or_default()
}

impl Starts {
    pub(super) fn new(group: &str) -> Self {
        Self {
            group: as_ascii(group),
            reader: RandomState::new().hash_one(()).to_string(),
            topics: HashMap::new(),
            suspects: 0,
        }
    }

    /// The record's partition was assigned or rewound, so its next message begins a new start.
    pub(super) fn restart(&mut self, record: &BorrowedMessage<'_>) {
        self.partition_of(record).is_started = false;
    }

    /// Returns whether the inbox must be asked about this record. That is so once for each start.
    pub(super) fn begins_at(&mut self, record: &BorrowedMessage<'_>) -> bool {
        let is_first = self.get(record).is_none_or(|it| !it.is_started);
        if is_first {
            self.partition_of(record).is_started = true;
        }
        is_first
    }

    pub(super) fn note(&mut self, record: &BorrowedMessage<'_>, start: Start, consumer: &str) {
        let (partition, is_suspect) = (self.partition_of(record), start.starts > ORDINARY_STARTS);
        partition.start = start;
        if !partition.suspicion.swap(is_suspect, Relaxed) && is_suspect {
            warn!(
                consumer,
                record = place(record),
                "this is the third start at the record, so the next records are stored in case one crashes the process"
            );
        }
    }

    pub(super) fn may_be_forgotten(&self, record: &BorrowedMessage<'_>) -> bool {
        self.get(record).is_some_and(|it| {
            record.offset() < it.start.check_below && timestamp_of(record) < it.start.check_before
        })
    }

    /// Returns the mark for the record's message, if its partition is under suspicion.
    pub(super) fn suspicion_of(&mut self, record: &BorrowedMessage<'_>) -> Option<Arc<AtomicBool>> {
        let suspicion = &self.get(record)?.suspicion;
        let mark = suspicion.load(Relaxed).then(|| Arc::clone(suspicion))?;
        self.suspects += 1;
        Some(mark)
    }

    fn get(&self, record: &BorrowedMessage<'_>) -> Option<&Partition> {
        self.topics.get(record.topic())?.get(&record.partition())
    }

    fn partition_of(&mut self, record: &BorrowedMessage<'_>) -> &mut Partition {
        let partitions = self.topics.entry(record.topic().to_owned()).or_default();
        partitions.entry(record.partition()).or_default()
    }
}
