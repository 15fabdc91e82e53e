//! A RabbitMQ consumer.
//!
//! After a redelivery, messages are no longer in order. The inbox puts them in order.
//!
//! RabbitMQ drops a message after too many deliveries, and each lost connection counts as a delivery
//! of all prefetched messages. So the consumer keeps its connection while the database is down, and
//! [`declare`] shows which settings the queue needs. Declare the sequence in a migration:
//!
//! ```sql
//! SELECT inbox_declare_sequence('orders', '30 days', '[
//!     {"type": "order.placed"},
//!     {"type": "order.paid", "releaseCondition": {"predecessor": "order.placed"}}]');
//! ```

use std::{env, time::Duration};

use deadpool_postgres::{Manager, Pool};
use futures_util::StreamExt;
use lapin::{
    Channel, Connection, ConnectionProperties,
    message::Delivery,
    options::{BasicAckOptions, BasicConsumeOptions, BasicQosOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};
use sequential_inbox_client::{Consumer, HandlerError, HandlerFuture, Message};
use tokio::time::sleep;
use tokio_postgres::{NoTls, Transaction};
use tokio_util::sync::CancellationToken;

/// Declares the queue, and one for the messages that it cannot deliver.
pub async fn declare(channel: &Channel) -> lapin::Result<()> {
    let durable = QueueDeclareOptions {
        durable: true,
        ..QueueDeclareOptions::default()
    };
    let text = |it: &str| AMQPValue::LongString(it.into());
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), text("quorum"));
    channel
        .queue_declare("orders.dead".into(), durable, arguments.clone())
        .await?;
    // The default of RabbitMQ 4 is 20. Without a limit, RabbitMQ 3 changes the order.
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(1000));
    arguments.insert("x-dead-letter-exchange".into(), text(""));
    arguments.insert("x-dead-letter-routing-key".into(), text("orders.dead"));
    channel
        .queue_declare("orders".into(), durable, arguments)
        .await?;
    Ok(())
}

/// Processes deliveries until the token is cancelled. After an error, start the program again:
/// RabbitMQ delivers everything again that has not been acknowledged.
pub async fn consume(
    channel: Channel,
    pool: &Pool,
    stop: &CancellationToken,
) -> Result<(), HandlerError> {
    let inbox = Consumer::new("orders").stop_with(stop.clone());
    tokio::try_join!(
        receive(&channel, &inbox, pool, stop),
        sweep(&inbox, pool, stop)
    )?;
    Ok(())
}

async fn receive(
    channel: &Channel,
    inbox: &Consumer,
    pool: &Pool,
    stop: &CancellationToken,
) -> Result<(), HandlerError> {
    // The next batch arrives while one is processed.
    channel.basic_qos(200, BasicQosOptions::default()).await?;
    let (options, arguments) = (BasicConsumeOptions::default(), FieldTable::default());
    let deliveries = channel.basic_consume("orders".into(), "".into(), options, arguments);
    let mut batches = deliveries.await?.ready_chunks(100);
    while let Some(batch) = stop.run_until_cancelled(batches.next()).await {
        let batch = batch.ok_or("the queue was deleted")?;
        let deliveries = batch.into_iter().collect::<Result<Vec<_>, _>>()?;
        let messages: Vec<_> = deliveries.iter().map(read).collect();
        while let Err(error) = process(inbox, pool, &messages).await {
            eprintln!("the batch will be repeated: {error}");
            if !pause(stop).await {
                return Ok(());
            }
        }
        if let Some(last) = deliveries.last() {
            last.ack(BasicAckOptions { multiple: true }).await?;
        }
    }
    Ok(())
}

/// Returns `Ok` if each message is processed, a duplicate, or stored in the inbox.
async fn process(
    inbox: &Consumer,
    pool: &Pool,
    messages: &[Message<'_>],
) -> Result<(), HandlerError> {
    let mut client = pool.get().await?;
    for result in inbox.process_batch(&mut client, messages, handle).await {
        if let Err(error) = result
            && !error.is_stored()
        {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Processes stored messages. It has its own connection, so a backlog does not delay the broker.
async fn sweep(
    inbox: &Consumer,
    pool: &Pool,
    stop: &CancellationToken,
) -> Result<(), HandlerError> {
    // A sweep skips a context that the reader has locked for a moment, so the first waits are short.
    let (shortest, longest) = (Duration::from_millis(10), Duration::from_secs(1));
    let mut wait = longest;
    while stop.run_until_cancelled(sleep(wait)).await.is_some() {
        let swept = async {
            Ok::<_, HandlerError>(inbox.sweep_batch(&mut pool.get().await?, handle).await?)
        };
        wait = match swept.await {
            Ok(swept) if swept.processed > 0 => shortest,
            Ok(_) => longest.min(2 * wait),
            Err(error) => {
                eprintln!("the sweep will be repeated: {error}");
                longest
            }
        };
    }
    Ok(())
}

/// Waits a second. Returns `false` if the program must stop.
async fn pause(stop: &CancellationToken) -> bool {
    let second = sleep(Duration::from_secs(1));
    stop.run_until_cancelled(second).await.is_some()
}

/// Returns the message of a delivery. Without an id or a declared type, it becomes a dead letter.
/// Without a correlation id or a binary header `key`, it is deduplicated but not ordered.
fn read(delivery: &Delivery) -> Message<'_> {
    let properties = &delivery.properties;
    let [message_type, id, order] = [
        properties.kind(),
        properties.message_id(),
        properties.correlation_id(),
    ]
    .map(|property| property.as_ref().map_or("", |text| text.as_str()));
    // AMQP has no NULL body, so an empty one stands for a tombstone.
    let mut message = match delivery.data.as_slice() {
        [] => Message::tombstone(message_type, id),
        body => Message::new(message_type, id, body),
    };
    // AMQP properties must be UTF-8, so a binary key needs a header.
    let headers = properties.headers().as_ref();
    message.context = match headers.and_then(|it| it.inner().get("key")) {
        _ if !order.is_empty() => Some(order.into()),
        Some(AMQPValue::ByteArray(key)) => Some(text(key.as_slice()).into()),
        _ => None,
    };
    message
}

/// Returns text as it is, and other bytes in hexadecimal. A lossy conversion would merge different keys.
fn text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => bytes
            .iter()
            .fold(r"\x".to_owned(), |hex, it| hex + &format!("{it:02x}")),
    }
}

/// Your business logic. No retry can cure a malformed payload, so it becomes a dead letter at once.
fn handle<'t>(tx: &'t Transaction<'t>, messages: &'t [&Message<'_>]) -> HandlerFuture<'t> {
    Box::pin(async move {
        let (mut orders, mut events, mut amounts) = (Vec::new(), Vec::new(), Vec::new());
        // A tombstone has no amount to book.
        for message in messages.iter().filter(|it| !it.is_tombstone) {
            amounts.push(message.json::<i64>()?);
            orders.push(&message.context);
            events.push(&message.message_type);
        }
        let sql = "INSERT INTO booking (order_id, event, amount)
                   SELECT * FROM unnest($1::text[], $2::text[], $3::bigint[])";
        tx.execute(sql, &[&orders, &events, &amounts]).await?;
        Ok(())
    })
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    tracing_subscriber::fmt::init(); // The client logs each failure, without the payload.
    let manager = Manager::new(env::var("DATABASE")?.parse()?, NoTls);
    let pool = Pool::builder(manager).build()?;
    let broker = Connection::connect(&env::var("BROKER")?, ConnectionProperties::default()).await?;

    let stop = CancellationToken::new();
    let ctrl_c = stop.clone();
    tokio::spawn(async move { tokio::signal::ctrl_c().await.map(|()| ctrl_c.cancel()) });
    let channel = broker.create_channel().await?;
    declare(&channel).await?;
    consume(channel, &pool, &stop).await
}
