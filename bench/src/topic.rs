//! A Kafka topic with the records that the guides' services expect.

use std::{
    collections::VecDeque,
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    message::{Header, OwnedHeaders},
    producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer},
};
use throwaway_broker::kafka::Kafka;
use tokio::runtime;

use crate::{
    service::{PRODUCTS, RATE},
    workload::{PAYLOAD_BYTES, new_id},
};

const PARTITIONS: i32 = 12;
const KEYS: usize = 10_000;
/// With release conditions, the messages of an order are so many records apart.
const OPEN_ORDERS: usize = 1000;
/// The producer refuses a record while it holds 1 GB.
const QUEUE_BYTES: usize = 500_000_000;
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

pub(crate) struct Topic {
    pub(crate) brokers: String,
    pub(crate) name: String,
    pub(crate) has_late_records: bool,
    pub(crate) payload_bytes: usize,
    producer: ThreadedProducer<DefaultProducerContext>,
    /// How many records each key has.
    counts: Vec<usize>,
    /// The keys and places of the next records. Without any, the keys are random.
    planned: VecDeque<(String, usize)>,
}

impl Topic {
    /// Creates a topic with so many records.
    pub(crate) fn create(broker: &Kafka, records: usize) -> anyhow::Result<Self> {
        Self::with_payloads(broker, records, PAYLOAD_BYTES)
    }

    pub(crate) fn with_payloads(
        broker: &Kafka,
        records: usize,
        payload_bytes: usize,
    ) -> anyhow::Result<Self> {
        let (brokers, name) = (broker.address(), new_id());
        let mut settings = ClientConfig::new();
        let admin: AdminClient<_> = settings.set("bootstrap.servers", &brokers).create()?;
        let new = NewTopic::new(&name, PARTITIONS, TopicReplication::Fixed(1));
        let options = AdminOptions::new().operation_timeout(Some(PATIENCE));
        let runtime = runtime::Builder::new_current_thread().build()?;
        for result in runtime.block_on(admin.create_topics([&new], &options))? {
            result.map_err(|(_, code)| code)?;
        }
        // With one request at a time, a retry cannot change the order.
        settings
            .set("enable.idempotence", "true")
            .set("max.in.flight", "1");
        let producer = settings.set("queue.buffering.max.messages", "0").create()?;
        let mut topic = Self {
            brokers,
            name,
            has_late_records: false,
            payload_bytes,
            producer,
            counts: vec![0; KEYS],
            planned: VecDeque::new(),
        };
        for sent in 1..=records {
            topic.send(SystemTime::now())?;
            if sent == records || sent.is_multiple_of(QUEUE_BYTES / payload_bytes) {
                topic.producer.flush(PATIENCE)?;
            }
        }
        Ok(topic)
    }

    /// Creates a topic with three messages for each order. So many percent of them come after their successor's
    /// turn, and as many are resent.
    pub(crate) fn of_orders(broker: &Kafka, messages: usize, percent: u8) -> anyhow::Result<Self> {
        let mut records = Vec::new();
        for (turn, (key, place)) in orders(messages, percent).into_iter().enumerate() {
            let id = message_id(place, SystemTime::now())?;
            if fastrand::u8(..100) < percent {
                let resent = turn + fastrand::usize(..3 * OPEN_ORDERS);
                records.push((resent, key.clone(), id.clone()));
            }
            records.push((turn, key, id));
        }
        records.sort_by_key(|(turn, ..)| *turn);
        let mut topic = Self::create(broker, 0)?;
        topic.has_late_records = percent > 0;
        records
            .iter()
            .try_for_each(|(_, key, id)| topic.produce(key, id))?;
        topic.producer.flush(PATIENCE)?;
        Ok(topic)
    }

    /// Creates a topic to which [`send_until`](Self::send_until) sends such orders, for up to two minutes and without
    /// resends. It has their first records.
    pub(crate) fn for_orders(broker: &Kafka, percent: u8) -> anyhow::Result<Self> {
        let mut topic = Self::create(broker, 0)?;
        topic.has_late_records = percent > 0;
        topic.planned = orders(120 * RATE, percent).into();
        (0..200).try_for_each(|_| topic.send(SystemTime::now()))?;
        Ok(topic)
    }

    /// Sends [`RATE`] records a second. Each has its planned time, so a stalled producer cannot hide a delay.
    pub(crate) fn send_until(&mut self, end: SystemTime) -> anyhow::Result<()> {
        let mut planned = SystemTime::now();
        while planned < end {
            thread::sleep(
                planned
                    .duration_since(SystemTime::now())
                    .unwrap_or_default(),
            );
            self.send(planned)?;
            planned += Duration::from_secs(1) / RATE as u32;
        }
        Ok(())
    }

    fn send(&mut self, time: SystemTime) -> anyhow::Result<()> {
        if let Some((key, place)) = self.planned.pop_front() {
            return self.produce(&key, &message_id(place, time)?);
        }
        let key = fastrand::usize(..KEYS);
        self.counts[key] += 1;
        self.produce(
            &format!("order-{key}"),
            &message_id(self.counts[key], time)?,
        )
    }

    fn produce(&self, key: &str, id: &str) -> anyhow::Result<()> {
        let headers = OwnedHeaders::new().insert(Header {
            key: "id",
            value: Some(id),
        });
        let mut payload = format!(r#"{{"sku": {}}}"#, fastrand::usize(..PRODUCTS)).into_bytes();
        payload.resize(self.payload_bytes, b' ');
        let record = BaseRecord::to(&self.name).key(key).payload(&payload);
        let sent = self.producer.send(record.headers(headers));
        Ok(sent.map_err(|(error, _)| error)?)
    }
}

/// Returns the key and place of each message, in the order of their arrival.
fn orders(messages: usize, percent_late: u8) -> Vec<(String, usize)> {
    let mut keys = vec![String::new(); OPEN_ORDERS];
    let mut all = Vec::new();
    for number in 0..messages {
        let (key, place) = (
            &mut keys[number % OPEN_ORDERS],
            number / OPEN_ORDERS % 3 + 1,
        );
        if place == 1 {
            *key = new_id();
        }
        let is_late = fastrand::u8(..100) < percent_late;
        let turn = number + if is_late { OPEN_ORDERS * 3 / 2 } else { 0 };
        all.push((turn, (key.clone(), place)));
    }
    all.sort_by_key(|&(turn, _)| turn);
    all.into_iter().map(|(_, it)| it).collect()
}

/// The handler saves the id, which is `RANDOM/PLACE/TIME`: the place within the key from 1, and seconds since 1970.
fn message_id(place: usize, time: SystemTime) -> anyhow::Result<String> {
    let time = time.duration_since(UNIX_EPOCH)?.as_secs_f64();
    Ok(format!("{:016x}/{place}/{time:.4}", fastrand::u64(..)))
}
