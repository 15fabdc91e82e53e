//! The service. This is all that you need to consume messages exactly once and in order.

use std::{sync::Arc, time::Duration};

use deadpool_postgres::Pool;
use sequential_inbox_client::{
    HandlerError, Inbox, Message,
    consumer::{Consumer, Outcome},
};
use tokio_postgres::{Transaction, types::ToSql};

use crate::world::Broker;

/// Returns the consumer. Its workers process the stored messages: those that have failed, or arrived too early.
pub(crate) fn orders(pool: Pool, broker: Arc<Broker>) -> Consumer<Pool> {
    let inbox = Inbox::new(pool).schema("public");
    let orders = inbox.consumer("orders", handle, broker);
    orders
        .backoff(Duration::from_millis(100))
        .lease(Duration::from_secs(1))
}

/// Processes the messages of a partition until the broker has no more.
pub(crate) async fn consume(orders: &Consumer<Pool>, broker: &Broker, partition: usize) {
    while let Some(message) = broker.deliver(partition).await {
        match orders.process(&message).await {
            // The broker can forget the message: it is processed, a duplicate, or stored in the inbox.
            Ok(outcome) => {
                broker.tally.lock().await.not_taken += usize::from(outcome == Outcome::NotTaken)
            }
            // The inbox may not have the message, so the broker delivers it again.
            Err(_) => broker.deliver_again(partition, message).await,
        }
    }
}

/// The handler. It writes to the business tables in the transaction in which the inbox records the
/// message.
async fn handle(
    db: &mut Transaction<'_>,
    message: &Message<'_>,
    broker: Arc<Broker>,
) -> Result<(), HandlerError> {
    let sql = "INSERT INTO ledger (order_id, message_type, message_id) VALUES ($1, $2, $3)";
    let values: [&(dyn ToSql + Sync); 3] = [&message.context, &message.message_type, &message.id];
    db.execute(sql, &values).await?;
    // If this fails, the inbox rolls the INSERT back.
    broker.call_bank(&message.id).await
}
