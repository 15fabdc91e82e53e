//! A loop is ready while it is in its group and reaches the inbox (K9).

use std::net::TcpListener;

use rdkafka::mocking::MockCluster;

use super::{Scene, scenes, stalls::during_outage};
use crate::instance::Instance;

scenes!(
    a_loop_is_ready_while_it_has_its_group_and_the_inbox,
    a_member_without_partitions_is_ready_with_the_consumer_protocol,
    a_loop_without_a_broker_is_not_ready,
);
// Node's Kafka library cannot join a group on librdkafka's mock cluster.
scenes!(a_loop_that_loses_its_broker_is_not_ready in rust, python_threads, python_asyncio);

fn is_ready(instance: &Instance) -> bool {
    let log = instance.log();
    log.rfind("ready: true.") > log.rfind("ready: false.")
}

fn wait_until_all(scene: &mut Scene, are_ready: bool) {
    scene.wait(&format!("ready: {are_ready}"), |world| {
        let mut instances = world.instances.iter();
        instances.all(|it| is_ready(it) == are_ready).then_some(())
    });
}

/// One of the two gets no partition.
fn start_two_members(scene: &mut Scene) {
    scene.topic.shrink_to_one_partition();
    scene.set("LOG_READINESS", true);
    for _ in 0..2 {
        scene.start_instance();
        wait_until_all(scene, true);
    }
}

fn a_loop_is_ready_while_it_has_its_group_and_the_inbox(scene: &mut Scene) {
    scene.set("POOL_SECONDS", 1);
    start_two_members(scene);
    during_outage(scene, |scene| wait_until_all(scene, false));
    wait_until_all(scene, true);
}

/// librdkafka calls no callback for such a member.
fn a_member_without_partitions_is_ready_with_the_consumer_protocol(scene: &mut Scene) {
    scene.use_consumer_protocol();
    start_two_members(scene);
}

/// The workers' effects show that the service runs, and has reached the inbox.
fn a_loop_without_a_broker_is_not_ready(scene: &mut Scene) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    scene.settings.brokers = silent.local_addr().unwrap().to_string();
    scene.set("LOG_READINESS", true);
    scene.start_instance();
    for (id, effects) in [("a-0", "a-0"), ("a-1", "a-0 a-1"), ("a-2", "a-0 a-1 a-2")] {
        scene.execute(&format!(
            "SELECT inbox.inbox_put('orders', '{id}', 'a', payload_text => '1')"
        ));
        scene.wait_for_effects(effects);
    }
    let log = scene.instances[0].log();
    assert!(
        log.contains("ready: false.") && !log.contains("ready: true."),
        "{log}"
    );
}

fn a_loop_that_loses_its_broker_is_not_ready(scene: &mut Scene) {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic(&scene.settings.topics, 1, 1).unwrap();
    scene.settings.brokers = cluster.bootstrap_servers();
    scene.shorten_sessions();
    scene.set("LOG_READINESS", true);
    scene.start_instance();
    wait_until_all(scene, true);
    cluster.broker_down(1).unwrap();
    wait_until_all(scene, false);
    cluster.broker_up(1).unwrap();
    wait_until_all(scene, true);
}
