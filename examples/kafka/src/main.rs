//! A Kafka consumer.
//!
//! Kafka keeps the order within a partition. If a record fails, the later ones with the same key must
//! wait for it, and no others. The inbox takes care of that. Declare the sequence in a migration:
//!
//! ```sql
//! SELECT inbox_declare_sequence('customer', ordering => 'arrival');
//! CREATE TABLE address_change (number bigserial, customer text, address text);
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
use sequential_inbox_client::{Consumer, HandlerError, HandlerFuture, Message};
use tokio::time::sleep;
use tokio_postgres::{NoTls, Transaction};
use tokio_util::sync::CancellationToken;

/// Processes records until the token is cancelled. After an error, start the program again: Kafka
/// continues with the first record that has not been processed.
pub async fn consume(
    records: StreamConsumer,
    pool: &Pool,
    stop: &CancellationToken,
) -> Result<(), HandlerError> {
    let inbox = Consumer::new("customer").stop_with(stop.clone());
    tokio::try_join!(
        receive(&records, &inbox, pool, stop),
        sweep(&inbox, pool, stop)
    )?;
    Ok(())
}

async fn receive(
    kafka: &StreamConsumer,
    inbox: &Consumer,
    pool: &Pool,
    stop: &CancellationToken,
) -> Result<(), HandlerError> {
    let mut batches = kafka.stream().ready_chunks(100);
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
        while let Err(error) = process(inbox, pool, &messages).await {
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
    while pause(stop).await {
        let swept = async {
            Ok::<_, HandlerError>(inbox.sweep_batch(&mut pool.get().await?, handle).await?)
        };
        if let Err(error) = swept.await {
            eprintln!("the sweep will be repeated: {error}");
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
    let id = record
        .headers()
        .and_then(|it| it.iter().find(|it| it.key == "id")?.value);
    let id = text(id.unwrap_or_default());
    let mut message = match record.payload() {
        Some(payload) => Message::new("customer", id, payload),
        None => Message::tombstone("customer", id),
    };
    message.key = record.key().map(Into::into);
    message.context = record
        .key()
        .filter(|it| !it.is_empty())
        .map(|it| text(it).into());
    // They tell an operator where a dead letter came from.
    message.headers["partition"] = record.partition().into();
    message.headers["offset"] = record.offset().into();
    message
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

/// Your business logic. Naming the message that failed spares the client a search for it.
fn handle<'t>(tx: &'t Transaction<'t>, messages: &'t [&Message<'_>]) -> HandlerFuture<'t> {
    Box::pin(async move {
        let (mut customers, mut addresses) = (Vec::new(), Vec::new());
        for message in messages {
            let address = str::from_utf8(&message.payload).map_err(|it| message.failed(it))?;
            customers.push(&message.context);
            addresses.push((!message.is_tombstone).then_some(address));
        }
        let sql = "INSERT INTO address_change (customer, address)
                   SELECT * FROM unnest($1::text[], $2::text[])";
        tx.execute(sql, &[&customers, &addresses]).await?;
        Ok(())
    })
}

/// The settings of the Kafka client.
pub fn settings(brokers: &str) -> ClientConfig {
    let settings = [
        ("bootstrap.servers", brokers),
        ("group.id", "addresses"),
        ("auto.offset.reset", "earliest"),
        // Commit only the offsets that `consume` stores after the commit in the database.
        ("enable.auto.offset.store", "false"),
    ];
    ClientConfig::from_iter(settings.map(|(name, value)| (name.to_owned(), value.to_owned())))
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    let manager = Manager::new(env::var("DATABASE")?.parse()?, NoTls);
    let pool = Pool::builder(manager).build()?;
    let records: StreamConsumer = settings(&env::var("BROKERS")?).create()?;
    records.subscribe(&["customer"])?;

    let stop = CancellationToken::new();
    let ctrl_c = stop.clone();
    tokio::spawn(async move { tokio::signal::ctrl_c().await.map(|()| ctrl_c.cancel()) });
    consume(records, &pool, &stop).await
}
