//! A topic with 12 partitions, and the consumer group that reads it.

mod partitions;

use std::{mem, sync::LazyLock, time::Duration};

use inbox_test_support::wait_for;
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    admin::{
        AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier,
        TopicReplication,
    },
    client::DefaultClientContext,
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

/// Each record has this header.
pub const TRACEPARENT: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";

pub static BROKER: LazyLock<Kafka> = LazyLock::new(|| Kafka::start(&SMALL_JVM).unwrap());

/// How a producer's transaction ends.
pub enum End {
    Commit,
    Abort,
}

pub struct Topic {
    brokers: String,
    name: String,
    group: String,
    producer: ThreadedProducer<DefaultProducerContext>,
    observer: BaseConsumer,
    /// Includes the markers that end transactions.
    records: i64,
}

fn settings(brokers: &str) -> ClientConfig {
    let mut settings = ClientConfig::new();
    settings.set("bootstrap.servers", brokers);
    settings
}

fn producer(brokers: &str, codec: &str) -> ThreadedProducer<DefaultProducerContext> {
    // With one request at a time, a retry cannot change the order.
    let mut settings = settings(brokers);
    settings
        .set("enable.idempotence", "true")
        .set("max.in.flight", "1");
    settings.set("compression.type", codec).create().unwrap()
}

fn administer<T>(
    brokers: &str,
    request: impl AsyncFnOnce(&AdminClient<DefaultClientContext>, &AdminOptions) -> KafkaResult<T>,
) -> T {
    let admin = settings(brokers).create().unwrap();
    let options = AdminOptions::new()
        .request_timeout(Some(PATIENCE))
        .operation_timeout(Some(PATIENCE));
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime
        .unwrap()
        .block_on(request(&admin, &options))
        .unwrap()
}

impl Topic {
    pub fn create(name: &str, group: &str) -> Self {
        Self::create_on(&BROKER.address(), name, group)
    }

    /// Each of the brokers has a replica.
    pub fn create_on(brokers: &str, name: &str, group: &str) -> Self {
        Self::create_with(PARTITIONS, brokers, name, group)
    }

    fn create_with(partitions: i32, brokers: &str, name: &str, group: &str) -> Self {
        let replicas = brokers.split(',').count().try_into().unwrap();
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(replicas));
        let created = administer(brokers, async |admin, options| {
            admin.create_topics([&topic], options).await
        });
        assert_eq!(created, [Ok(name.to_owned())]);
        Self {
            brokers: brokers.to_owned(),
            name: name.to_owned(),
            group: group.to_owned(),
            producer: producer(brokers, "none"),
            observer: settings(brokers).set("group.id", group).create().unwrap(),
            records: 0,
        }
    }

    /// Deletes the topic, and with it the group's offsets.
    pub fn delete(&self) {
        self.flush();
        let deleted = administer(&self.brokers, async |admin, options| {
            admin.delete_topics(&[&self.name], options).await
        });
        assert_eq!(deleted, [Ok(self.name.clone())]);
    }

    /// Deletes the topic, and creates an empty one of the same name.
    pub fn create_again(&mut self) {
        self.delete();
        *self = Self::create_on(&self.brokers, &self.name, &self.group);
        wait_for("an empty topic without offsets", || {
            let is_empty = (0..PARTITIONS).all(|it| self.end_of(it) == Ok(0));
            (is_empty && self.is_acknowledged()).then_some(())
        });
    }

    /// Replaces the topic with one that has only the partition 0, so that a second member gets nothing.
    pub fn shrink_to_one_partition(&mut self) {
        self.delete();
        *self = Self::create_with(1, &self.brokers, &self.name, &self.group);
        wait_for("a topic with one partition", || {
            (self.end_of(0).is_ok() && self.end_of(1).is_err()).then_some(())
        });
    }

    /// Returns whether all replicas of all topics are in sync.
    pub fn is_cluster_in_sync(&self) -> bool {
        self.observer.fetch_metadata(None, MOMENT).is_ok_and(|all| {
            let mut partitions = all.topics().iter().flat_map(|it| it.partitions());
            partitions.all(|it| it.isr().len() == self.brokers.split(',').count())
        })
    }

    pub fn compress_with(&mut self, codec: &str) {
        self.flush();
        self.producer = producer(&self.brokers, codec);
    }

    /// Makes the broker compress all later records.
    pub fn recompress_with(&self, codec: &str) {
        let topic = ResourceSpecifier::Topic(&self.name);
        let change = AlterConfig::new(topic).set("compression.type", codec);
        administer(&self.brokers, async |admin, options| {
            admin.alter_configs([&change], options).await
        });
        wait_for("the topic's new setting", || {
            let found = administer(&self.brokers, async |admin, options| {
                admin.describe_configs([&topic], options).await
            });
            let setting = found[0].as_ref().ok()?.get("compression.type")?;
            (setting.value.as_deref() == Some(codec)).then_some(())
        });
    }

    /// `send` then uses the new partitions too, but `is_acknowledged` does not know them.
    pub fn double_partitions(&mut self) {
        let change = NewPartitions::new(&self.name, 2 * PARTITIONS as usize);
        administer(&self.brokers, async |admin, options| {
            admin.create_partitions([&change], options).await
        });
        wait_for("the new partitions", || {
            let metadata = self
                .producer
                .client()
                .fetch_metadata(Some(&self.name), MOMENT)
                .ok()?;
            (metadata.topics()[0].partitions().len() == change.new_partition_count).then_some(())
        });
        self.compress_with("none"); // a new producer cannot have the old number
    }

    /// Returns whether an ACL keeps clients from the topic.
    pub fn is_refused(&self) -> bool {
        self.end_of(0).is_err()
    }

    /// After an ACL was removed, waits until the broker knows that, and replaces the producer, which may not.
    pub fn wait_until_allowed(&mut self) {
        wait_for("the end of the ACL", || self.end_of(0).ok());
        self.compress_with("none");
    }

    /// Deletes all records, as the topic's retention would.
    pub fn delete_records(&self) {
        self.flush();
        let mut ends = self.partitions();
        ends.set_all_offsets(Offset::End).unwrap();
        let starts = administer(&self.brokers, async |admin, options| {
            admin.delete_records(&ends, options).await
        });
        starts.elements().iter().for_each(|it| it.error().unwrap());
    }

    /// One producer sends each id in a transaction of its own.
    pub fn send_in_transactions(
        &mut self,
        key: &[u8],
        payload: Option<&str>,
        plan: &[(&str, End)],
    ) {
        self.flush();
        let transactional = settings(&self.brokers)
            .set("transactional.id", &self.name)
            .set("transaction.timeout.ms", PATIENCE.as_millis().to_string())
            .create();
        let plain = mem::replace(&mut self.producer, transactional.unwrap());
        self.producer.init_transactions(PATIENCE).unwrap();
        for (id, end) in plan {
            self.producer.begin_transaction().unwrap();
            self.send(Some(key), Some(id), payload);
            self.flush();
            match end {
                End::Commit => self.producer.commit_transaction(PATIENCE).unwrap(),
                End::Abort => self.producer.abort_transaction(PATIENCE).unwrap(),
            }
            self.records += 1;
        }
        self.producer = plain;
        wait_for("the broker to write the last marker", || {
            let ends = (0..PARTITIONS).map(|it| self.end_of(it).ok());
            (ends.sum::<Option<i64>>()? == self.records).then_some(())
        });
    }

    pub fn send(&mut self, key: Option<&[u8]>, id: Option<&str>, payload: Option<&str>) {
        let header = id.map(|id| ("id", Some(id.as_bytes())));
        self.send_with(key, header.as_slice(), payload);
    }

    pub fn send_with(
        &mut self,
        key: Option<&[u8]>,
        headers: &[(&str, Option<&[u8]>)],
        payload: Option<&str>,
    ) {
        let headers = [("traceparent", Some(TRACEPARENT.as_bytes()))]
            .iter()
            .chain(headers)
            .fold(OwnedHeaders::new(), |all, &(key, value)| {
                all.insert(Header { key, value })
            });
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

    fn partitions(&self) -> TopicPartitionList {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(&self.name, 0, PARTITIONS - 1);
        partitions
    }

    fn end_of(&self, partition: i32) -> KafkaResult<i64> {
        // librdkafka remembers for minutes that a topic was refused or missing, and `fetch_watermarks` does not ask
        // again. `fetch_metadata` always asks the broker, and replaces what is remembered.
        self.observer.fetch_metadata(Some(&self.name), MOMENT)?;
        let watermarks = self
            .observer
            .fetch_watermarks(&self.name, partition, MOMENT);
        watermarks.map(|(_, end)| end)
    }

    /// Returns whether the group has committed the offsets of all records.
    pub fn is_acknowledged(&self) -> bool {
        self.observer
            .committed_offsets(self.partitions(), MOMENT)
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
        let mut lines = vec![format!("{} records were sent", self.records)];
        for it in self
            .observer
            .committed_offsets(self.partitions(), MOMENT)?
            .elements()
        {
            let (partition, committed) = (it.partition(), it.offset());
            let end = self.end_of(partition)?;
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
            .fetch_group_list(Some(&self.group), MOMENT)
            .ok()?;
        let group = list.groups().first()?;
        let members = group.members().iter().map(|it| it.client_id().to_owned());
        Some((group.state().to_owned(), members.collect()))
    }

    /// Returns whether the subscription of each member names this topic.
    pub fn all_members_subscribe(&self) -> bool {
        let list = self.observer.fetch_group_list(Some(&self.group), PATIENCE);
        list.unwrap().groups()[0].members().iter().all(|it| {
            String::from_utf8_lossy(it.metadata().unwrap_or_default()).contains(&self.name)
        })
    }
}
