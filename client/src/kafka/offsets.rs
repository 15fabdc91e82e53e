//! What remains of a poll until it is acknowledged.

use rdkafka::{
    consumer::{Consumer as _, ConsumerContext},
    message::{BorrowedMessage, Message as _},
};

use super::context::Client;

/// The topic, the partition and the last offset of each stretch of a poll that is from one partition.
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

    /// Lets librdkafka commit them. That is right even after a rebalance, because everything before them is finished.
    pub(super) fn store(self, kafka: &Client<impl ConsumerContext + 'static>) {
        for (topic, partition, offset) in self.0 {
            // This fails if a rebalance has taken the partition away. Its new owner then sees duplicates.
            _ = kafka.store_offset(&topic, partition, offset);
        }
    }
}
