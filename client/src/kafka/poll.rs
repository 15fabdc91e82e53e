//! Reads one poll from rdkafka's stream.

use std::future::ready;

use futures_util::{Stream, StreamExt, TryStreamExt};
use rdkafka::{
    consumer::{Consumer as _, ConsumerContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::{BorrowedMessage, Message as _},
};
use tracing::warn;

use super::{context::Client, offsets::Ticket};

/// Waits for one record, and adds those that have already arrived. It leaves out the errors from which librdkafka
/// recovers by itself, because the context has logged them.
pub(super) async fn next_poll<'k>(
    stream: impl Stream<Item = KafkaResult<BorrowedMessage<'k>>> + Unpin,
    size: usize,
    kafka: &Client<impl ConsumerContext + 'static>,
) -> KafkaResult<(Vec<BorrowedMessage<'k>>, Vec<Ticket>)> {
    let group = &kafka.context().group;
    // A record that has come before its topic's rewind was fetched at an old offset. It comes again.
    let stream = stream.try_filter(|record| {
        let rewound = group.rewind_new_topics(kafka);
        ready(!rewound.iter().any(|it| it == record.topic()))
    });
    // A record gets its ticket at once, because the stream can serve a rebalance before the poll is complete.
    let with_tickets = stream.map_ok(|record| {
        let ticket = group
            .offsets
            .lock()
            .read((record.topic(), record.partition()), record.offset());
        (record, ticket)
    });
    let poll = with_tickets.ready_chunks(size).next().await;
    let mut records = Vec::new();
    for received in poll.unwrap_or_default() {
        match received {
            Ok(record) => records.push(record),
            Err(error @ KafkaError::MessageConsumptionFatal(_)) => return Err(error),
            // With `auto.offset.reset=error`, librdkafka never fetches that partition again.
            Err(error @ KafkaError::MessageConsumption(RDKafkaErrorCode::AutoOffsetReset)) => {
                warn!(
                    "a partition has no valid offset: compare the group's offsets with the partitions' first ones"
                );
                return Err(error);
            }
            Err(_) => {}
        }
    }
    if !records.is_empty() {
        group.check_topic_ids();
    }
    Ok(records.into_iter().unzip())
}
