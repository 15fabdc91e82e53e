//! The offsets of a Kafka poll, which the Kafka loop keeps until it can acknowledge that poll.

use rdkafka::{
    consumer::{Consumer as _, ConsumerContext},
    message::{BorrowedMessage, Message as _},
};

use super::context::Client;

/// The topic, the partition and the last offset of each series of consecutive records from one partition.
pub(super) struct Offsets(Vec<(String, i32, i64)>);

impl Offsets {
    pub(super) fn of(records: &[BorrowedMessage<'_>]) -> Self {
        let stretches =
            records.chunk_by(|a, b| a.partition() == b.partition() && a.topic() == b.topic());
        let last_records = stretches.filter_map(<[_]>::last);
        Self(Vec::from_iter(last_records.map(|it| {
            (it.topic().to_owned(), it.partition(), it.offset())
        })))
    }

    /// Hands the offsets to librdkafka, whose next auto-commit commits them. That is safe even after a rebalance,
    /// because all records before these offsets are finished.
    pub(super) fn store(self, kafka: &Client<impl ConsumerContext + 'static>) {
        for (topic, partition, offset) in self.0 {
            // This fails if a rebalance has taken the partition away. Its new owner then reads the records again, and
            // the inbox ignores them as duplicates.
            _ = kafka.store_offset(&topic, partition, offset);
        }
    }
}
