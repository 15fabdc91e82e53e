//! A topic with 12 partitions, and the consumer group of the same name.

use std::{sync::LazyLock, time::Duration};

use rdkafka::{
    ClientConfig, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    consumer::{BaseConsumer, Consumer},
    error::KafkaResult,
    message::{Header, OwnedHeaders},
    producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer},
};
use throwaway_broker::kafka::{Kafka, SMALL_JVM};

const PARTITIONS: i32 = 12;
/// Only a failing test waits that long. A JVM starts slowly on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(300);
/// For a question that the caller repeats.
const MOMENT: Duration = Duration::from_secs(10);

pub static BROKER: LazyLock<Kafka> = LazyLock::new(|| Kafka::start(&SMALL_JVM).unwrap());

pub struct Topic {
    name: String,
    producer: ThreadedProducer<DefaultProducerContext>,
    observer: BaseConsumer,
    records: i64,
}

fn settings() -> ClientConfig {
    let mut settings = ClientConfig::new();
    settings.set("bootstrap.servers", BROKER.address());
    settings
}

fn producer(codec: &str) -> ThreadedProducer<DefaultProducerContext> {
    // With one request at a time, a retry cannot change the order.
    let mut settings = settings();
    settings
        .set("enable.idempotence", "true")
        .set("max.in.flight", "1");
    settings.set("compression.type", codec).create().unwrap()
}

impl Topic {
    pub fn create(name: &str) -> Self {
        let admin: AdminClient<_> = settings().create().unwrap();
        let topic = NewTopic::new(name, PARTITIONS, TopicReplication::Fixed(1));
        let options = AdminOptions::new()
            .request_timeout(Some(PATIENCE))
            .operation_timeout(Some(PATIENCE));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let created = runtime.block_on(admin.create_topics([&topic], &options));
        assert_eq!(created.unwrap(), [Ok(name.to_owned())]);
        Self {
            name: name.to_owned(),
            producer: producer("none"),
            observer: settings().set("group.id", name).create().unwrap(),
            records: 0,
        }
    }

    pub fn compress_with(&mut self, codec: &str) {
        self.flush();
        self.producer = producer(codec);
    }

    pub fn send(&mut self, key: Option<&[u8]>, id: Option<&str>, payload: Option<&str>) {
        let mut headers = OwnedHeaders::new().insert(Header {
            key: "trace",
            value: Some("t-1"),
        });
        if id.is_some() {
            headers = headers.insert(Header {
                key: "id",
                value: id,
            });
        }
        let record = BaseRecord {
            key,
            payload,
            ..BaseRecord::to(&self.name).headers(headers)
        };
        self.producer.send(record).unwrap();
        self.records += 1;
    }

    pub fn flush(&self) {
        self.producer.flush(PATIENCE).unwrap();
    }

    /// Returns whether the group has committed the offsets of all records.
    pub fn is_acknowledged(&self) -> bool {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(&self.name, 0, PARTITIONS - 1);
        self.observer
            .committed_offsets(partitions, MOMENT)
            .is_ok_and(|list| {
                let offsets = list
                    .elements()
                    .into_iter()
                    .filter_map(|it| it.offset().to_raw());
                offsets.map(|it| it.max(0)).sum::<i64>() == self.records
            })
    }

    /// Describes how many records were sent, and how far the group has got in each partition.
    pub fn offsets(&self) -> KafkaResult<String> {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(&self.name, 0, PARTITIONS - 1);
        let mut lines = vec![format!("{} records were sent", self.records)];
        for it in self
            .observer
            .committed_offsets(partitions, MOMENT)?
            .elements()
        {
            let (partition, committed) = (it.partition(), it.offset());
            let (_, end) = self
                .observer
                .fetch_watermarks(&self.name, partition, MOMENT)?;
            lines.push(format!(
                "partition {partition}: committed {committed:?}, end {end}"
            ));
        }
        Ok(lines.join("\n"))
    }

    /// Returns the group's state and the client ids of its members.
    pub fn group(&self) -> Option<(String, Vec<String>)> {
        let list = self
            .observer
            .fetch_group_list(Some(&self.name), MOMENT)
            .ok()?;
        let group = list.groups().first()?;
        let members = group.members().iter().map(|it| it.client_id().to_owned());
        Some((group.state().to_owned(), members.collect()))
    }
}
