//! Reserves stock for the orders in a Kafka topic.

mod handler;

use std::{collections::HashMap, env, time::Duration};

use futures_util::StreamExt;
use rdkafka::consumer::{Consumer as _, StreamConsumer};
use rdkafka::message::{BorrowedMessage, Headers, Message as _};
use rdkafka::{ClientConfig, error::KafkaError};
use sequential_inbox_client::{Inbox, Message, consumer::Consumer};
use sqlx::{PgPool, postgres::PgPoolOptions};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

const POLL_SIZE: usize = 100;
const CONCURRENCY: usize = 16;

fn read<'a>(record: &'a BorrowedMessage<'_>) -> Message<'a> {
    let all = record.headers().into_iter().flat_map(|it| it.iter()); // of two with one name, the last counts
    let mut headers: serde_json::Value = all.map(|it| (it.key, it.value.map(Message::text_of))).collect();
    headers["kafka_record"] = format!("{}-{}@{}", record.topic(), record.partition(), record.offset()).into();
    let id = headers["id"].as_str().unwrap_or_default().to_owned(); // without one, a dead letter
    let mut message = Message::new("order", id, record.payload().unwrap_or_default());
    message.is_tombstone = record.payload().is_none();
    message.key = record.key().map(Into::into);
    message.context = record.key().filter(|it| !it.is_empty()).map(Message::text_of);
    message.headers(headers)
}

async fn receive(orders: &Consumer<PgPool>, stop: &CancellationToken) -> anyhow::Result<()> {
    let options: HashMap<String, String> = serde_json::from_str(&env::var("KAFKA_OPTIONS").unwrap_or("{}".into()))?;
    let kafka: StreamConsumer = ClientConfig::from_iter(options)
        .set("bootstrap.servers", env::var("BROKERS")?)
        .set("group.id", env::var("GROUP")?)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.offset.store", "false") // commit only the offsets that are stored below
        .create()?;
    kafka.subscribe(&[&env::var("TOPIC")?])?;
    let mut polls = kafka.stream().ready_chunks(POLL_SIZE); // never waits for a poll to fill
    while let Some(Some(poll)) = stop.run_until_cancelled(polls.next()).await {
        let mut records = Vec::new();
        for received in poll {
            match received {
                Ok(record) => records.push(record),
                Err(error @ KafkaError::MessageConsumptionFatal(_)) => return Err(error.into()),
                Err(error) => eprintln!("Kafka: {error}"), // librdkafka recovers by itself
            }
        }
        let messages: Vec<_> = records.iter().map(read).collect();
        while let Err(error) = orders.process_batch(&messages).await {
            eprintln!("the records will be repeated: {error}");
            let pause = tokio::time::sleep(Duration::from_secs(1));
            if stop.run_until_cancelled(pause).await.is_none() {
                return Ok(());
            }
        }
        for record in &records {
            if let Err(error) = kafka.store_offset_from_message(record) {
                eprintln!("Kafka: {error}"); // after a rebalance, the new owner gets a duplicate
            }
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let stop = CancellationToken::new();
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let (mut signal, stop) = (signal(kind)?, stop.clone());
        tokio::spawn(async move { signal.recv().await.map(|()| stop.cancel()) });
    }
    let pool = PgPoolOptions::new().max_connections(21).acquire_timeout(Duration::from_secs(5));
    let orders = Inbox::new(pool.connect(&env::var("DATABASE_URL")?).await?)
        .consumer("orders", handler::reserve, ())
        .concurrency(CONCURRENCY)
        .timeout(Duration::from_secs(20))
        .shutdown_timeout(Duration::from_secs(20));

    // When one of the two ends, its guard stops the other.
    let (worked, received) = tokio::join!(
        async {
            let _guard = stop.clone().drop_guard();
            orders.work(CONCURRENCY, stop.cancelled()).await
        },
        async {
            let _guard = stop.clone().drop_guard();
            receive(&orders, &stop).await
        },
    );
    worked?;
    received
}
