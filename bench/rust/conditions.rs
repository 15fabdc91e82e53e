//! The guide's bulk handler in a sequence with release conditions, which ../src/bulk.rs declares.

use rdkafka::message::BorrowedMessage;
use sequential_inbox_client::{Inbox, Message};
use sqlx::PgPool;

use super::{CONCURRENCY, POLL_SIZE, bulk_handler::reserve_all, read};
use crate::{by_hand, with_workers};

/// The guide's own loop would give all messages one type.
pub(crate) async fn receive(pool: PgPool) -> anyhow::Result<()> {
    let steps = Inbox::new(pool).bulk_consumer("steps", reserve_all, ());
    let steps = with_workers(steps, CONCURRENCY);
    by_hand::receive(POLL_SIZE, read_step, async |groups| {
        let messages = Vec::from_iter(groups.into_iter().flatten());
        steps.process_batch(&messages).await?;
        Ok(())
    })
    .await
}

/// The second part of an id is the message's place in its order.
fn read_step<'a>(record: &'a BorrowedMessage<'_>) -> Message<'a> {
    let mut message = read(record);
    let step = match message.id.split('/').nth(1) {
        Some("1") => "placed",
        Some("2") => "paid",
        _ => "shipped",
    };
    message.message_type = step.into();
    message
}
