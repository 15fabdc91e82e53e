//! A Kafka consumer that reserves stock for orders.
//!
//! Kafka keeps the order within a partition. If a record fails, the later ones with the same key must
//! wait for it, and no others. The inbox takes care of that. It is in the schema `inbox`, and the
//! migration `V2__orders.sql` of the Spring example declares the sequence and creates the tables.
//!
//! ```text
//! DATABASE=postgres://localhost/shop BROKERS=localhost:9092 TOPIC=orders kafka-consumer [SETTING=VALUE…]
//! ```

use std::{env, time::Duration};

use deadpool_postgres::{Manager, Pool};
use futures_util::StreamExt;
use rdkafka::{
    ClientConfig, Message as _,
    consumer::{Consumer as _, StreamConsumer},
    error::{KafkaError, RDKafkaErrorCode},
    message::{BorrowedMessage, Headers},
};
use sequential_inbox_client::{HandlerError, Inbox, Message, consumer::Consumer};
use serde::Deserialize;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};
use tokio_postgres::{NoTls, Transaction};
use tokio_util::sync::CancellationToken;

/// A shutdown waits for the records of one poll.
const POLL_SIZE: usize = 500;
/// How many orders of a poll are handled at once.
const CONCURRENCY: usize = 16;
/// They process retries, and the records that have waited for them.
const WORKERS: usize = 4;
/// One more connection polls for the workers.
const POOL_SIZE: usize = CONCURRENCY + WORKERS + 1;

/// Processes records until the token is cancelled. After an error, start the program again: Kafka
/// continues with the first record that has not been processed.
async fn receive(
    kafka: &StreamConsumer,
    orders: &Consumer<Pool>,
    stop: &CancellationToken,
) -> Result<(), HandlerError> {
    let mut batches = kafka.stream().ready_chunks(POLL_SIZE);
    while let Some(Some(batch)) = stop.run_until_cancelled(batches.next()).await {
        let mut records = Vec::new();
        for record in batch {
            match record {
                Ok(record) => records.push(record),
                Err(error @ KafkaError::MessageConsumptionFatal(_)) => return Err(error.into()),
                // The Kafka client recovers from all other errors by itself.
                Err(error) => eprintln!("Kafka: {error}"),
            }
        }
        let messages: Vec<_> = records.iter().map(read).collect();
        // Later records must not overtake these while the database is down.
        while let Err(error) = orders.process_batch(&messages).await {
            eprintln!("the batch will be repeated: {error}");
            if !pause(stop).await {
                return Ok(());
            }
        }
        for record in &records {
            match kafka.store_offset_from_message(record) {
                // A rebalance has revoked the partition. Its new owner gets duplicates.
                Err(KafkaError::StoreOffset(RDKafkaErrorCode::State)) => {}
                stored => stored?,
            }
        }
    }
    Ok(())
}

/// Waits a second. Returns `false` if the program must stop.
async fn pause(stop: &CancellationToken) -> bool {
    let second = sleep(Duration::from_secs(1));
    stop.run_until_cancelled(second).await.is_some()
}

/// Returns the message of a record. Without the header `id`, it becomes a dead letter. Without a
/// key, it is deduplicated but not ordered.
fn read<'a>(record: &'a BorrowedMessage<'_>) -> Message<'a> {
    let mut headers = serde_json::Map::new();
    for header in record.headers().iter().flat_map(|it| it.iter()) {
        headers.insert(header.key.into(), header.value.map(text).into());
    }
    // It tells an operator where a dead letter came from.
    let origin = format!(
        "{}-{}@{}",
        record.topic(),
        record.partition(),
        record.offset()
    );
    headers.insert("kafka_record".into(), origin.into());
    let id = headers.get("id").and_then(|it| it.as_str());
    let id = id.unwrap_or_default().to_owned();
    let mut message = match record.payload() {
        Some(payload) => Message::new("orders", id, payload),
        None => Message::tombstone("orders", id),
    };
    message.key = record.key().map(Into::into);
    message.context = record
        .key()
        .filter(|it| !it.is_empty())
        .map(|it| text(it).into());
    message.headers(headers.into())
}

/// Returns text as it is, and other bytes in hexadecimal. A lossy conversion would merge different keys.
fn text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => text.to_owned(),
        _ => bytes
            .iter()
            .fold(r"\x".to_owned(), |hex, it| hex + &format!("{it:02x}")),
    }
}

#[derive(Deserialize)]
struct Item {
    sku: i32,
}

/// Your business logic. Its writes commit together with the message's claim.
async fn reserve(
    db: &mut Transaction<'_>,
    message: &Message<'_>,
    (): (),
) -> Result<(), HandlerError> {
    // A tombstone only deletes its key from a compacted topic, and reserves nothing.
    if message.is_tombstone {
        return Ok(());
    }
    // If this fails, the message becomes a dead letter at once.
    let Item { sku } = message.parse()?;
    let sql = "WITH taken AS (UPDATE stock SET available = available - 1 WHERE sku = $1)
               INSERT INTO reservation (sku, message_id, order_id) VALUES ($1, $2, $3)";
    db.execute(sql, &[&sku, &message.id, &message.context])
        .await?;
    Ok(())
}

/// The settings of the Kafka client. The program's arguments add to them.
fn settings() -> Result<ClientConfig, HandlerError> {
    let mut settings = ClientConfig::new();
    settings
        .set("bootstrap.servers", env::var("BROKERS")?)
        .set("group.id", "orders")
        .set("auto.offset.reset", "earliest")
        // Commit only the offsets that `receive` stores after the commit in the database.
        .set("enable.auto.offset.store", "false");
    for argument in env::args().skip(1) {
        let (name, value) = argument.split_once('=').ok_or("expected SETTING=VALUE")?;
        settings.set(name, value);
    }
    Ok(settings)
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    tracing_subscriber::fmt::init(); // The client logs each failure, without the payload.
    let stop = CancellationToken::new();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let (mut signal, stop) = (signal(kind)?, stop.clone());
        tokio::spawn(async move { signal.recv().await.map(|()| stop.cancel()) });
    }

    let manager = Manager::new(env::var("DATABASE")?.parse()?, NoTls);
    let pool = Pool::builder(manager).max_size(POOL_SIZE).build()?;
    let records: StreamConsumer = settings()?.create()?;
    records.subscribe(&[&env::var("TOPIC")?])?;
    let orders = Inbox::new(pool)
        .consumer("orders", reserve, ())
        .concurrency(CONCURRENCY)
        .batch_size(50)
        .timeout(Duration::from_secs(20));
    let workers = async { Ok(orders.work(WORKERS, stop.cancelled()).await?) };
    tokio::try_join!(workers, receive(&records, &orders, &stop))?;
    Ok(())
}
