//! The example against librdkafka's mock cluster and a real PostgreSQL.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::time::Duration;

use deadpool_postgres::{Manager, Pool};
use inbox_test_support::{Database, start_cluster, wait_for};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer, StreamConsumer},
    message::{Header, OwnedHeaders},
    mocking::MockCluster,
    producer::{DefaultProducerContext, FutureProducer, FutureRecord},
};
use sequential_inbox_client::HandlerError;
use tokio::{runtime::Runtime, task::JoinHandle};
use tokio_postgres::NoTls;
use tokio_util::sync::CancellationToken;

#[allow(dead_code, reason = "the example's main function")]
#[path = "../src/main.rs"]
mod example;

const PATIENCE: Duration = Duration::from_secs(120);

/// A broker, a database, and running copies of the example.
struct World {
    consumers: Vec<(CancellationToken, JoinHandle<Result<(), HandlerError>>)>,
    runtime: Runtime,
    producer: FutureProducer,
    kafka: MockCluster<'static, DefaultProducerContext>,
    database: Database,
}

impl World {
    fn new(database: Database) -> Self {
        // Nobody can move to Mill Lane before it has been built.
        database.execute(
            "CREATE TABLE street (name text PRIMARY KEY);
             INSERT INTO street VALUES ('High Street'), ('Station Road'), ('');
             CREATE TABLE address_change (number serial, customer text, address text REFERENCES street);
             SELECT inbox_declare_sequence('customer', ordering => 'arrival')",
        );
        let kafka = MockCluster::new(1).unwrap();
        kafka.create_topic("customer", 1, 1).unwrap();
        let producer = example::settings(&kafka.bootstrap_servers())
            .create()
            .unwrap();
        Self {
            consumers: Vec::new(),
            runtime: Runtime::new().unwrap(),
            producer,
            kafka,
            database,
        }
    }

    fn publish(&self, key: Option<&[u8]>, id: &str, payload: Option<&str>) {
        let headers = OwnedHeaders::new().insert(Header {
            key: "id",
            value: Some(id),
        });
        let record = FutureRecord {
            key,
            payload,
            ..FutureRecord::to("customer").headers(headers)
        };
        self.runtime
            .block_on(self.producer.send(record, PATIENCE))
            .unwrap();
    }

    fn start_consumer(&mut self, more_settings: &[(&str, &str)]) {
        let _runtime = self.runtime.enter();
        let manager = Manager::new(self.database.dsn().parse().unwrap(), NoTls);
        let pool = Pool::builder(manager).build().unwrap();
        let mut settings = example::settings(&self.kafka.bootstrap_servers());
        // The group notices within moments that a consumer has left.
        let hasty = [
            ("session.timeout.ms", "6000"),
            ("heartbeat.interval.ms", "200"),
            ("auto.commit.interval.ms", "200"),
        ];
        for (name, value) in hasty.iter().chain(more_settings) {
            settings.set(*name, *value);
        }
        let records: StreamConsumer = settings.create().unwrap();
        records.subscribe(&["customer"]).unwrap();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let running = tokio::spawn(async move { example::consume(records, &pool, &stopped).await });
        self.consumers.push((stop, running));
    }

    fn stop_last_consumer(&mut self) {
        let (stop, running) = self.consumers.pop().unwrap();
        stop.cancel();
        self.runtime.block_on(running).unwrap().unwrap();
    }

    fn wait(&self, what: &str, is_done: impl Fn() -> bool) {
        wait_for(what, || {
            let has_ended = self.consumers.iter().any(|(_, it)| it.is_finished());
            assert!(!has_ended, "a consumer has ended");
            is_done().then_some(())
        });
    }

    fn wait_for_rows(&self, count: i64, table: &str) {
        let query = format!("SELECT count(*) FROM {table}");
        self.wait(&query, || self.database.value::<i64>(&query) == count);
    }

    fn wait_for_blocked(&self, sessions: i64) {
        let blocked =
            "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        self.wait_for_rows(sessions, blocked);
    }

    fn wait_for_offset(&self, offset: i64) {
        let group: BaseConsumer = example::settings(&self.kafka.bootstrap_servers())
            .create()
            .unwrap();
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition("customer", 0);
        self.wait("the committed offset", || {
            let offsets = group.committed_offsets(partitions.clone(), PATIENCE);
            offsets.unwrap().elements()[0].offset() == Offset::Offset(offset)
        });
    }

    /// Returns the changes of each customer in their order.
    fn changes(&self) -> Vec<String> {
        self.database.value(
            "SELECT ARRAY(SELECT concat(customer, ' ', quote_nullable(address)) FROM address_change
                 ORDER BY customer COLLATE \"C\", number)",
        )
    }
}

#[test]
fn a_failed_record_and_its_backlog_hold_back_their_own_key_only() {
    let mut world = World::new(Database::new());
    for (customer, id, address) in [
        (b"ann", "evt-1", Some("Mill Lane")),
        (b"ann", "evt-2", None),
        (b"bob", "evt-3", Some("High Street")),
        (b"bob", "evt-3", Some("High Street")),
    ] {
        world.publish(Some(customer), id, address);
    }
    world.start_consumer(&[("enable.auto.commit", "false")]);
    world.wait_for_rows(1, "address_change");
    world.wait_for_rows(2, "sequenced_message");
    world.stop_last_consumer();

    // No offset was committed, so Kafka delivers everything again.
    world.start_consumer(&[]);
    world.wait_for_offset(4);
    assert_eq!(world.changes(), ["bob 'High Street'"]);

    // The retry hangs in its handler. Meanwhile the broker restarts, and delivers another record.
    let mut builder = world.database.observer();
    builder.batch_execute("SELECT pg_advisory_lock(1)").unwrap();
    world.database.execute(
        "ALTER TABLE address_change ADD CHECK (
             CASE customer WHEN 'ann' THEN pg_advisory_xact_lock(1)::text = '' END);
         INSERT INTO street VALUES ('Mill Lane')",
    );
    world.wait_for_blocked(1);
    world.kafka.broker_down(1).unwrap();
    world.kafka.broker_up(1).unwrap();
    world.publish(Some(b"bob"), "evt-4", Some("Station Road"));
    world.wait_for_rows(2, "address_change");
    drop(builder);
    world.wait_for_rows(0, "sequenced_message");
    world.stop_last_consumer();
    assert_eq!(
        world.changes(),
        [
            "ann 'Mill Lane'",
            "ann NULL",
            "bob 'High Street'",
            "bob 'Station Road'"
        ]
    );
}

#[test]
fn no_record_is_dropped_whatever_its_key_id_or_payload() {
    let mut world = World::new(Database::new());
    world.publish(None, "evt-1", Some("High Street"));
    world.publish(Some(b""), "evt-2", Some("High Street"));
    world.publish(Some(b"\xff\x01"), "evt-3", Some(""));
    world.publish(Some(b"\0\x01"), "evt-4", None);
    world.publish(None, "fails", Some("Mill Lane"));
    world.publish(Some(b"ann"), "", Some("High Street"));
    world.publish(Some(b"ann"), "", Some("High Street"));
    world.publish(Some(&[b'x'; 2000]), "long key", Some("High Street"));
    world.start_consumer(&[]);
    world.wait_for_offset(8);
    world.stop_last_consumer();
    assert_eq!(
        world.changes(),
        [
            r"\x0001 NULL",
            r"\xff01 ''",
            " 'High Street'",
            " 'High Street'"
        ]
    );
    let offsets = "SELECT ARRAY(SELECT headers ->> 'offset' FROM sequenced_message ORDER BY 1)";
    assert_eq!(
        world.database.value::<Vec<String>>(offsets),
        ["4", "5", "6", "7"]
    );
    assert_eq!(
        world
            .database
            .value::<i64>("SELECT count(*) FROM inbox_dead_letters"),
        3
    );
}

#[test]
fn consumers_survive_a_rebalance_and_a_database_crash_in_the_middle_of_a_batch() {
    let cluster = start_cluster();
    let mut world = World::new(Database::on(&cluster));
    let mut blocker = world.database.observer();
    blocker.batch_execute("BEGIN; LOCK address_change").unwrap();
    world.publish(Some(b"ann"), "evt-1", Some("High Street"));
    world.start_consumer(&[("max.poll.interval.ms", "6000")]);
    world.wait_for_blocked(1);

    // The first consumer hangs and loses the partition. The second one gets the same record.
    world.publish(Some(b"ann"), "evt-2", Some("Station Road"));
    world.start_consumer(&[]);
    world.wait_for_blocked(2);
    cluster.stop_immediate().unwrap();
    cluster.start().unwrap();
    world.wait_for_rows(2, "address_change");

    // The first one gets the partition back.
    world.stop_last_consumer();
    world.publish(Some(b"ann"), "evt-3", None);
    world.wait_for_offset(3);
    world.wait_for_rows(3, "address_change");
    world.stop_last_consumer();
    assert_eq!(
        world.changes(),
        ["ann 'High Street'", "ann 'Station Road'", "ann NULL"]
    );
}
