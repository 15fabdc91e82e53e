//! The Kafka services for Rust, Python, Node and Spring, with a real Kafka broker and a real PostgreSQL.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod bulk;
mod conditions;
mod disruptions;
mod edits;
mod faults;
mod gated;
mod guides;
mod identify;
mod inputs;
mod instance;
mod library;
mod mistakes;
mod mix;
#[cfg(feature = "oauth")]
mod oauth;
mod offsets;
mod reading_on;
mod report;
mod rollout;
mod shop;
mod subscriptions;
mod three_brokers;
mod topic;
mod world;

use std::sync::{LazyLock, PoisonError, RwLock, RwLockReadGuard};

use inbox_test_support::inbox::Session;
use instance::Example;
use throwaway_cluster::Cluster;
use topic::{BROKER, TRACEPARENT};
use world::World;

const ITEM: Option<&str> = Some(r#"{"sku": 1}"#);

static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| {
    let builder = Cluster::builder().fsync(false);
    builder.setting("max_connections", "500").start().unwrap()
});

/// The test that restarts the servers has them for itself.
static SERVERS: RwLock<()> = RwLock::new(());

fn share_servers() -> RwLockReadGuard<'static, ()> {
    SERVERS.read().unwrap_or_else(PoisonError::into_inner)
}

/// Makes the tests `rust`, `python` and `node` of a function that takes a language.
macro_rules! in_each_language {
    ($test:ident) => {
        #[test]
        fn rust() {
            $test(crate::instance::Language::Rust);
        }

        #[test]
        fn python() {
            $test(crate::instance::Language::Python);
        }

        #[test]
        fn node() {
            $test(crate::instance::Language::Node);
        }
    };
}
use in_each_language;

#[test]
fn rust_survives_faults_and_keeps_every_record() {
    let _servers = share_servers();
    let mut world = World::start(&CLUSTER, Example::RUST, 2);
    faults_and_odd_records(&mut world);
    world.wait_for_log(r#"id="unparsable""#, 1);
    assert!(world.instances[0].stop().success());
}

#[test]
fn spring_survives_faults_and_keeps_every_record() {
    let _servers = share_servers();
    let mut world = World::start(&CLUSTER, Example::Spring, 2);
    faults_and_odd_records(&mut world);
    assert_eq!(world.instances[0].stop().code(), Some(128 + 15));
}

#[test]
fn a_spring_batch_listener_survives_faults() {
    let _servers = share_servers();
    let mut world = World::with(&CLUSTER, Some(world::INBOX_SQL), Example::SPRING_BATCHES, 2);
    world.wait_for_group();
    expect_batches(&mut world);
    faults::all(&mut world);
}

#[test]
fn python_survives_faults_and_keeps_every_record() {
    let _servers = share_servers();
    let mut world = World::start(&CLUSTER, Example::PYTHON, 2);
    faults_and_odd_records(&mut world);
    assert!(world.instances[0].stop().success());
}

#[test]
fn node_survives_faults_and_keeps_every_record() {
    let _servers = share_servers();
    let mut world = World::with(&CLUSTER, Some(world::INBOX_SQL), Example::NODE, 2);
    faults_and_odd_records(&mut world);
    assert!(world.instances[0].stop().success());
}

fn faults_and_odd_records(world: &mut World) {
    faults::all(world);
    world.execute("DROP FUNCTION sometimes_fail CASCADE");
    all_codecs(world);
    odd_records(world);
}

fn all_codecs(world: &mut World) {
    for codec in ["gzip", "snappy", "lz4", "zstd", "none"] {
        world.topic.compress_with(codec);
        world.send(60);
    }
    world.verify();
}

/// Faults and a slow machine shrink batches to single messages, so it can take some traffic until there is one.
fn expect_batches(world: &mut World) {
    inbox_test_support::wait_for("messages that share a transaction", || {
        let shared = "SELECT count(DISTINCT xmin::text) < count(*) FROM reservation";
        let has_batches = world.value::<bool>(shared);
        if !has_batches {
            world.send(180);
            world.verify();
        }
        has_batches.then_some(())
    });
}

fn odd_records(world: &mut World) {
    world.execute("DELETE FROM reservation");
    let topic = &mut world.topic;
    topic.send(None, Some("no key"), ITEM);
    topic.send(Some(b""), Some("empty key"), ITEM);
    topic.send(Some(b"\xff\x01"), Some("binary key"), ITEM);
    topic.send(Some(b"\0\x01"), Some("key with NUL"), ITEM);
    topic.send(Some(&[b'x'; 2000]), Some("long key"), ITEM);
    topic.send(Some(b"ann"), None, ITEM);
    topic.send(Some(b"ann"), None, ITEM);
    topic.send(Some(b"ann"), Some(""), ITEM);
    topic.send(Some(b"ann"), Some("after no id"), ITEM);
    topic.send(Some(b"bob"), Some("unparsable"), Some("{secret"));
    topic.send(Some(b"bob"), Some("after unparsable"), ITEM);
    topic.send(Some(b"eve"), Some("tombstone"), None);
    world.settle();

    let effects: Vec<String> = world.value(
        r#"SELECT ARRAY(SELECT concat_ws(': ', message_id, order_id) FROM reservation ORDER BY message_id COLLATE "C")"#,
    );
    let expected = [
        r"binary key: \xff01",
        "empty key",
        r"key with NUL: \x0001",
        "no key",
    ];
    assert_eq!(effects, expected);
    // A retry continues the trace that the stored headers name, and has the record's timestamp.
    let stored: Vec<String> = world.value(&format!(
        r#"SELECT ARRAY(
               SELECT concat_ws(' ', split_part(m.idempotence_id, ':', 1), v.status, m.attempts) COLLATE "C"
               FROM inbox.inbox_messages v JOIN inbox.sequenced_message m USING (id)
               WHERE m.headers ->> 'traceparent' = '{TRACEPARENT}'
                 AND to_timestamp((m.headers ->> 'kafka_timestamp')::bigint / 1000) BETWEEN now() - '1 h'::interval AND now()
                 AND m.headers ->> 'kafka_record' ~ '^test_\d+-\d+@\d+$' ORDER BY 1)"#,
    ));
    let expected = [
        "after no id waiting 0",
        "after unparsable waiting 0",
        "invalid dead 1",
        "invalid dead 1",
        "invalid dead 1",
        "long key dead 1",
        "unparsable dead 1",
    ];
    assert_eq!(stored, expected);
    assert!(
        world
            .instances
            .iter()
            .all(|it| !it.log().contains("secret"))
    );
}

#[test]
fn rust_survives_a_database_crash_and_a_broker_restart_in_the_middle_of_a_batch() {
    let _servers = SERVERS.write().unwrap_or_else(PoisonError::into_inner);
    let mut world = World::start(&CLUSTER, Example::RUST, 2);
    let mut holder = Session::new(&world.database);
    holder.run("BEGIN; LOCK reservation IN SHARE MODE");
    world.send(120);
    world.wait_until_blocked_by(&holder);
    CLUSTER.stop_immediate().unwrap();
    let restarted = BROKER.restart();
    CLUSTER.start().unwrap();
    restarted.unwrap();
    world.observer = world.database.observer();
    world.send(120);
    world.verify();
}
