//! The service. This is all that you need to consume messages exactly once and in order.

use sequential_inbox_client::{Consumer, HandlerError, Message, Status};
use tokio_postgres::{Client, NoTls, Transaction, types::ToSql};

use crate::world::Broker;

/// What all tasks of the service share.
pub(crate) struct Service {
    pub(crate) database: String,
    pub(crate) orders: Consumer,
}

impl Service {
    /// Processes the messages of a partition until the broker has no more.
    pub(crate) async fn consume(&self, broker: &Broker, partition: usize) -> anyhow::Result<()> {
        let mut client = self.connect().await?;
        while let Some(message) = broker.deliver(partition).await {
            if client.is_closed() {
                client = self.connect().await?;
            }
            let result = self
                .orders
                .process(&mut client, &message, |transaction, message| {
                    Box::pin(handle(transaction, message, broker))
                })
                .await;
            let mut tally = broker.tally.lock().await;
            match result {
                // The broker can forget the message: it is processed, a duplicate, or stored until its turn.
                Ok(outcome) => tally.not_taken += usize::from(outcome.status == Status::NotTaken),
                // The handler failed. The inbox has stored the message, and `retry` processes it.
                Err(error) if error.is_stored() => {}
                // For example, the session was killed. The message may be committed or not, so the
                // broker delivers it again.
                Err(_) => broker.deliver_again(partition, message).await,
            }
        }
        Ok(())
    }

    /// Polls the stored messages: those that have failed, or arrived too early.
    pub(crate) async fn retry(&self, broker: &Broker) -> anyhow::Result<()> {
        loop {
            let mut client = self.connect().await?;
            let swept = self
                .orders
                .sweep_until_stopped(&mut client, |transaction, message| {
                    Box::pin(handle(transaction, message, broker))
                })
                .await;
            if swept.is_ok() {
                return Ok(());
            }
        }
    }

    async fn connect(&self) -> anyhow::Result<Client> {
        let (client, connection) = tokio_postgres::connect(&self.database, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

/// The handler. It writes to the business tables in the transaction in which the inbox records the
/// message.
async fn handle(
    transaction: &Transaction<'_>,
    message: &Message<'_>,
    broker: &Broker,
) -> Result<(), HandlerError> {
    let sql = "INSERT INTO ledger (order_id, message_type, message_id) VALUES ($1, $2, $3)";
    let values: [&(dyn ToSql + Sync); 3] = [&message.context, &message.message_type, &message.id];
    transaction.execute(sql, &values).await?;
    // If this fails, the inbox rolls the INSERT back.
    broker.call_bank(&message.id).await
}
