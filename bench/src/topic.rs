//! A Kafka topic with the records that the guides' services expect.

use std::{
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
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

pub(crate) struct Topic {
    pub(crate) brokers: String,
    pub(crate) name: String,
    producer: ThreadedProducer<DefaultProducerContext>,
    /// How many records each key has.
    counts: Vec<u32>,
}

impl Topic {
    /// Creates a topic with so many records.
    pub(crate) fn create(broker: &Kafka, records: usize) -> anyhow::Result<Self> {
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
            producer,
            counts: vec![0; KEYS],
        };
        (0..records).try_for_each(|_| topic.send(SystemTime::now()))?;
        topic.producer.flush(PATIENCE)?;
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

    /// The handler saves the id, which is `RANDOM/PLACE/TIME`: the place within the key from 1, and seconds since 1970.
    fn send(&mut self, time: SystemTime) -> anyhow::Result<()> {
        let key = fastrand::usize(..KEYS);
        self.counts[key] += 1;
        let time = time.duration_since(UNIX_EPOCH)?.as_secs_f64();
        let id = format!("{:016x}/{}/{time:.4}", fastrand::u64(..), self.counts[key]);
        let headers = OwnedHeaders::new().insert(Header {
            key: "id",
            value: Some(&id),
        });
        let item = format!(r#"{{"sku": {}}}"#, fastrand::usize(..PRODUCTS));
        let (key, payload) = (format!("order-{key}"), format!("{item:PAYLOAD_BYTES$}"));
        let record = BaseRecord::to(&self.name).key(&key).payload(&payload);
        let sent = self.producer.send(record.headers(headers));
        Ok(sent.map_err(|(error, _)| error)?)
    }
}
