//! The Kafka loop of the hand-written inboxes. They have no retries and no dead letters, and end at the first error.

use std::{cmp::Reverse, collections::HashMap, env};

use futures_util::StreamExt;
use rdkafka::{
    ClientConfig,
    consumer::{Consumer as _, StreamConsumer},
    message::BorrowedMessage,
};
use sequential_inbox_client::Message;

/// Passes each poll to `process`, grouped by key. The longest group is the first, as in the client.
pub(crate) async fn receive(
    poll_size: usize,
    read: for<'a> fn(&'a BorrowedMessage<'_>) -> Message<'a>,
    process: impl AsyncFn(Vec<Vec<Message<'_>>>) -> anyhow::Result<()>,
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
        let mut groups = HashMap::<_, Vec<_>>::new();
        for message in records.iter().map(read) {
            groups.entry(message.key.clone()).or_default().push(message);
        }
        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by_key(|it| Reverse(it.len()));
        process(groups).await?;
        for record in &records {
            kafka.store_offset_from_message(record)?;
        }
    }
    Ok(())
}
