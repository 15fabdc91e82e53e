//! Publishes messages in the wrong order, and some of them several times.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fastrand::Rng;
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};
use tokio::time::{sleep, timeout};

/// One queue for each kind of consumer: plain, ordered by conditions, and ordered by position.
pub const QUEUES: [&str; 3] = ["plain", "orders", "accounts"];

/// How many contexts a batch has in each queue. Each context has four messages.
const CONTEXTS: usize = 10;

/// How many messages of a batch are copies of earlier ones.
const COPIES: usize = 40;

/// The next batch waits until the queues have fewer messages than this.
const BACKLOG: u32 = 300;

/// The broker drops a message that was delivered more often. This is the default of RabbitMQ 4.
const DELIVERY_LIMIT: AMQPValue = AMQPValue::LongInt(20);

/// A broker that is killed at the wrong moment may leave a request without an answer.
const PATIENCE: Duration = Duration::from_secs(20);

/// A message that was published.
#[derive(Debug, Clone)]
pub struct Sent {
    /// Queue, step and context. For example, `orders/2/17` comes after `orders/1/17`.
    pub id: String,
    /// The payload: `good`, `flaky` (the handler fails at times), `sturdy` (one time in a hundred),
    /// `held` (until the gate is open), `poison` (always) or `busy` (it mostly postpones).
    pub fate: &'static str,
}

/// Publishes batches until it is stopped. Returns the messages that the broker has confirmed.
pub async fn publish(broker: String, seed: u64, stop: Arc<AtomicBool>) -> Vec<Sent> {
    let mut random = Rng::with_seed(seed);
    let mut sent = Vec::new();
    let mut context = 0;
    while !stop.load(Ordering::Relaxed) {
        let start = sent.len();
        for queue in QUEUES.repeat(CONTEXTS) {
            context += 1;
            for step in 1..=4 {
                let fate = match random.u32(..100) {
                    0..3 => "poison",
                    3..8 => "flaky",
                    8..12 => "busy",
                    _ => "good",
                };
                let id = format!("{queue}/{step}/{context}");
                sent.push(Sent { id, fate });
            }
        }
        let recent = &sent[start.saturating_sub(3 * (sent.len() - start))..];
        let mut batch = random.choose_multiple(recent, COPIES);
        batch.extend(&sent[start..]);
        random.shuffle(&mut batch);
        send_until_confirmed(&broker, &QUEUES, &batch).await;
    }
    sent
}

/// Publishes a batch. If anything goes wrong, the whole batch is published again: copies do no harm.
pub async fn send_until_confirmed(broker: &str, queues: &[&str], batch: &[&Sent]) {
    while !matches!(
        timeout(PATIENCE, send(broker, queues, batch)).await,
        Ok(Ok(()))
    ) {
        sleep(Duration::from_millis(200)).await;
    }
}

async fn send(broker: &str, queues: &[&str], batch: &[&Sent]) -> Result<(), lapin::Error> {
    let (_connection, channel) = connect(broker).await?;
    while declare_queues(&channel, queues).await?.0 > BACKLOG {
        sleep(Duration::from_millis(50)).await;
    }
    channel
        .confirm_select(ConfirmSelectOptions::default())
        .await?;
    let mut confirmations = Vec::new();
    for message in batch {
        let queue = message.id.split('/').next().unwrap_or_default();
        let properties = BasicProperties::default().with_message_id(message.id.as_str().into());
        let (options, payload) = (BasicPublishOptions::default(), message.fate.as_bytes());
        let publish = channel.basic_publish("".into(), queue.into(), options, payload, properties);
        confirmations.push(publish.await?);
    }
    for confirmation in confirmations {
        assert!(confirmation.await?.is_ack(), "the broker refuses a message");
    }
    Ok(())
}

/// Declares the queues. Returns how many messages and how many consumers they have.
pub async fn look(broker: &str, queues: &[&str]) -> Result<(u32, u32), lapin::Error> {
    let (_connection, channel) = connect(broker).await?;
    declare_queues(&channel, queues).await
}

async fn connect(broker: &str) -> Result<(Connection, Channel), lapin::Error> {
    let connection = Connection::connect(broker, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    Ok((connection, channel))
}

async fn declare_queues(channel: &Channel, queues: &[&str]) -> Result<(u32, u32), lapin::Error> {
    let options = QueueDeclareOptions {
        durable: true,
        ..QueueDeclareOptions::default()
    };
    let mut arguments = FieldTable::default();
    let quorum = AMQPValue::LongString("quorum".into());
    arguments.insert("x-queue-type".into(), quorum);
    arguments.insert("x-delivery-limit".into(), DELIVERY_LIMIT);
    let (mut messages, mut consumers) = (0, 0);
    for &name in queues {
        let has_one_consumer = AMQPValue::Boolean(name.starts_with("customer"));
        arguments.insert("x-single-active-consumer".into(), has_one_consumer);
        let declare = channel.queue_declare(name.into(), options, arguments.clone());
        let queue = declare.await?;
        messages += queue.message_count();
        consumers += queue.consumer_count();
    }
    Ok((messages, consumers))
}
