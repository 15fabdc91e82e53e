//! The Kafka loop of the hand-written inboxes. They have no retries and no dead letters, and end at the first error.

use std::{cmp::Reverse, collections::HashMap, env};

use futures_util::StreamExt;
use rdkafka::{
    consumer::{Consumer as _, StreamConsumer},
    message::{BorrowedMessage, Headers, Message as _},
};
use sequential_inbox_client::Message;

/// Passes each poll to `process`, grouped by key. The longest group is the first, as in the client.
pub(crate) async fn receive(
    poll_size: usize,
    process: impl AsyncFn(Vec<Vec<Message<'_>>>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let kafka: StreamConsumer = crate::config()?
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.offset.store", "false")
        .create()?;
    kafka.subscribe(&[&env::var("TOPIC")?])?;
    let mut polls = kafka.stream().ready_chunks(poll_size);
    while let Some(poll) = polls.next().await {
        let records = poll.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut groups = HashMap::<_, Vec<_>>::new();
        for message in records.iter().map(read) {
            groups
                .entry(message.context.clone())
                .or_default()
                .push(message);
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

/// The benchmark's records have only the header `id`.
fn read<'a>(record: &'a BorrowedMessage<'_>) -> Message<'a> {
    let id = record.headers().and_then(|it| it.try_get(0)?.value);
    let [id, key] = [id, record.key()].map(|it| Message::text_of(it.unwrap_or_default()));
    Message::new("", id, record.payload().unwrap_or_default()).context(key)
}
