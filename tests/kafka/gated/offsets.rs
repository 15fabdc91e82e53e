//! Which offsets the loop commits (K2).

use std::time::Duration;

use nix::sys::signal::Signal;
use rdkafka::mocking::{MockCluster, MockCoordinator};
use serde_json::json;

use super::{BLOCKED, Scene, scenes};
use crate::{
    disruptions::change_acls_of,
    instance::Language,
    topic::{End, Topic},
};

scenes!(
    latest_loses_nothing_at_a_restart,
    latest_loses_nothing_without_concurrency,
    latest_gives_added_partitions_an_offset,
    a_member_without_partitions_notices_a_new_topic,
    a_removal_before_the_first_commit_leaves_no_lag,
    old_records_move_no_offset_after_a_removal,
    old_records_move_the_offset_after_a_rebalance,
    a_partition_returns_with_its_offset,
    a_partition_returns_with_the_consumer_protocol,
    a_late_record_does_not_set_the_new_owner_back,
    a_late_record_with_the_consumer_protocol,
    a_deleted_topic_leaves_the_other_committing,
    a_refused_topic_leaves_the_other_committing,
    the_offset_passes_a_marker_only_behind_finished_records,
    a_slow_key_holds_back_only_its_partition,
);
// Node's loop does not keep this rule: it looks up all partitions in one call, and commits no start while a leader is
// down. Its Kafka library cannot join a group on librdkafka's mock cluster either.
scenes!(latest_misses_only_the_partitions_of_a_silent_leader in rust, python_threads, python_asyncio);

/// The restart comes in the middle of the first records of one partition, and before the first one of another.
fn latest_loses_nothing_at_a_restart(scene: &mut Scene) {
    scene.set_option("auto.offset.reset", "fallbackMode", "latest");
    scene.set("SHUTDOWN_SECONDS", 0);
    scene.send_ids(0, "skipped-0");
    scene.start_instance();
    wait_until_reading(scene);
    let gate = scene.shut('!');
    scene.send_ids(0, "a-0 a-1 a-2! a-3");
    scene.wait_until_blocked_by(&gate);
    scene.stop();
    drop(gate);
    scene.send_ids(1, "quiet-0");

    scene.start_instance();
    scene.wait_for_effects("a-0 a-1 a-2 a-3 probe-0 quiet-0");
    scene.settle();
}

fn latest_loses_nothing_without_concurrency(scene: &mut Scene) {
    scene.set("CONCURRENCY", 1);
    latest_loses_nothing_at_a_restart(scene);
}

/// With the group protocol `consumer`, the broker assigns partitions that the client's cached metadata still lacks.
fn latest_gives_added_partitions_an_offset(scene: &mut Scene) {
    scene.use_consumer_protocol();
    scene.set_option("auto.offset.reset", "fallbackMode", "latest");
    scene.set_option(
        "topic.metadata.refresh.interval.ms",
        "metadataMaxAge",
        300_000,
    );
    scene.start_instance();
    scene.wait_for_offset(0, 0);
    scene.topic.double_partitions();
    scene.wait_for_offset(23, 0);
}

/// With `latest`, it would otherwise start behind the new topic's records. Both members are frozen until those are sent.
fn a_member_without_partitions_notices_a_new_topic(scene: &mut Scene) {
    scene.topic.shrink_to_one_partition();
    scene.set_option("auto.offset.reset", "fallbackMode", "latest");
    scene.set_option("topic.metadata.refresh.interval.ms", "metadataMaxAge", 1000);
    for _ in 0..2 {
        scene.start_instance();
        scene.wait_for_group();
    }
    scene.wait_for_offset(0, 0);
    let signal = |scene: &Scene, signal| scene.instances.iter().for_each(|it| it.signal(signal));
    signal(scene, Signal::SIGSTOP);
    scene.topic.create_again();
    for partition in 0..12 {
        scene.send_ids(partition, &format!("key{partition}-0"));
    }
    signal(scene, Signal::SIGCONT);
    scene.wait_for_rows("reservation", 12);
    assert!(!scene.stop().contains("has not logged the id"));
}

/// For a while after a broker has died, Kafka still names it as a leader. The mock cluster stays in that state.
fn latest_misses_only_the_partitions_of_a_silent_leader(scene: &mut Scene) {
    let (name, silent, healthy) = (scene.settings.database.clone(), 1, 2);
    let cluster = MockCluster::new(2).unwrap();
    cluster.create_topic(&name, 3, 1).unwrap();
    for (partition, leader) in [(0, healthy), (1, silent), (2, healthy)] {
        cluster
            .partition_leader(&name, partition, Some(leader))
            .unwrap();
    }
    cluster
        .coordinator(MockCoordinator::Group(name.clone()), healthy)
        .unwrap();
    cluster
        .broker_round_trip_time(silent, Duration::from_secs(600))
        .unwrap();
    scene.settings.brokers = cluster.bootstrap_servers();
    scene.set_option("auto.offset.reset", "fallbackMode", "latest");
    scene.start_instance();
    scene.wait_for_log("cannot look up where new partitions start", 1);

    // The warning names the first partition that has got no start.
    let log = scene.instances[0].log();
    let is_named = |partition| log.contains(&format!("{name}-{partition}"));
    assert_eq!([0, 1].map(is_named), [false, true], "{log}");
}

/// Where no offset is committed, Node's Kafka library would go on behind the records that it has fetched. Their tickets
/// no longer count after the removal, so nothing would ever be committed.
fn a_removal_before_the_first_commit_leaves_no_lag(scene: &mut Scene) {
    scene.shorten_sessions();
    let gate = scene.shut('!');
    scene.send_ids(0, "a-0! a-1");
    scene.start_instance();
    scene.wait_until_blocked_by(&gate);
    scene.instances[0].signal(Signal::SIGSTOP);
    scene.topic.reset_offset(1, 0); // Kafka allows that only when it has removed the member
    scene.instances[0].signal(Signal::SIGCONT);
    scene.wait_until_read("a-1", 2);
    drop(gate);
    scene.wait_for_offset(0, 2);
}

/// With `latest`, only a record that the instance reads shows that it has found the ends of its partitions.
fn wait_until_reading(scene: &mut Scene) {
    scene.wait("a probe", |world| {
        world.topic.send_to(11, "probe", &[("id", "probe-0")], "1");
        let has_read = world.instances[0].log().contains("read probe-0.");
        has_read.then_some(())
    });
}

/// While the member is out of the group, an operator rewinds the partition 0 to records that the database lacks, as
/// after a restore. In the partition 1, the operator chooses the offset that the group had, so only the removal itself
/// tells the member that its finished records may have to run again.
fn old_records_move_no_offset_after_a_removal(scene: &mut Scene) {
    scene.shorten_sessions();
    let (old_gate, last_gate) = (scene.shut('!'), scene.shut('?'));
    scene.send_ids(0, "rewound-0? rewound-1 a-0! a-1");
    scene.send_ids(1, "b-0! b-1");
    scene.topic.reset_offset(0, 2);
    scene.topic.reset_offset(1, 0);
    scene.start_instance();
    for id in ["a-1", "b-1"] {
        scene.wait_until_read(id, 1);
    }
    // The copies of b-0 and b-1 will wait behind this record, which is in a later poll than their originals.
    scene.send_ids(1, "b-2?");
    scene.wait_until_read("b-2", 1);

    scene.instances[0].signal(Signal::SIGSTOP);
    scene.topic.reset_offset(0, 0);
    scene.instances[0].signal(Signal::SIGCONT);
    for id in ["a-1", "b-2"] {
        scene.wait_until_read(id, 2);
    }
    drop(old_gate);
    scene.wait_for_effects("a-0 a-1 b-0 b-1");
    scene.stop();
    assert_eq!([0, 1].map(|it| scene.topic.committed(it)), [Some(0); 2]);

    drop(last_gate);
    scene.start_instance();
    scene.settle();
    assert_eq!(scene.effects(), "a-0 a-1 b-0 b-1 b-2 rewound-0 rewound-1");
}

/// The copies that the loop reads after an eager rebalance wait behind all the originals of their key.
fn old_records_move_the_offset_after_a_rebalance(scene: &mut Scene) {
    let (first_gate, last_gate) = (scene.shut('!'), scene.shut('?'));
    scene.send_ids(0, "a-0");
    scene.start_instance();
    scene.wait_for_offset(0, 1);
    scene.send_ids(0, "a-1! a-2 a-3? a-4");
    scene.wait_until_read("a-4", 1);
    scene.topic.rebalance();
    scene.wait_for_group();
    scene.wait_until_read("a-4", 2);
    drop(first_gate);
    scene.wait_for_offset(0, 3);
    drop(last_gate);
    scene.settle();
    assert_eq!(scene.effects(), "a-0 a-1 a-2 a-3 a-4");
}

/// Both tasks of the first member wait at the gate, with a record of each other partition in their queue. A guest then
/// finishes its share of those. Returns two of the guest's partitions, the first of which has the offset 3.
fn let_a_guest_overtake(scene: &mut Scene) -> [i32; 2] {
    scene.set("CONCURRENCY", 2);
    scene.send_ids(0, "a-0! b-0!");
    scene.start_instance();
    scene.wait_for_rows(BLOCKED, 2);
    for partition in 1..12 {
        scene.send_ids(partition, &format!("key{partition}-0"));
    }
    for partition in 1..12 {
        scene.wait_until_read(&format!("key{partition}-0"), 1);
    }

    scene.set("CONCURRENCY", 4); // it may get the partition 0, whose records would occupy two tasks
    scene.start_instance();
    let [moved, other] = scene.wait("two offsets of the guest", |world| {
        let mut finished = (1..12).filter(|&it| world.topic.committed(it) == Some(1));
        Some([finished.next()?, finished.next()?])
    });
    scene.send_ids(moved, "c-0 c-1");
    scene.wait_for_offset(moved, 3);
    [moved, other]
}

/// The first member finishes its old record of a partition only after the guest has given that back.
fn a_partition_returns_with_its_offset(scene: &mut Scene) {
    let gate = scene.shut('!');
    let [moved, other] = let_a_guest_overtake(scene);
    scene.stop();
    scene.send_ids(other, "d-0");
    scene.wait_until_read("d-0", 1);
    drop(gate);
    scene.wait_for_offset(other, 2);
    scene.stop();
    assert_eq!(scene.topic.committed(moved), Some(3));
}

fn a_partition_returns_with_the_consumer_protocol(scene: &mut Scene) {
    scene.use_consumer_protocol();
    a_partition_returns_with_its_offset(scene);
}

fn a_late_record_does_not_set_the_new_owner_back(scene: &mut Scene) {
    let gate = scene.shut('!');
    scene.set("FINISH_ON_STOP", true);
    scene.set("SHUTDOWN_SECONDS", 3600);
    let [moved, _] = let_a_guest_overtake(scene);
    drop(gate);
    assert!(scene.instances.remove(0).stop().success());
    assert_eq!(scene.topic.committed(moved), Some(3));
}

/// With this protocol, Node's Kafka library does not report that a partition has moved.
fn a_late_record_with_the_consumer_protocol(scene: &mut Scene) {
    scene.use_consumer_protocol();
    a_late_record_does_not_set_the_new_owner_back(scene);
}

/// Starts a member of a cooperative group that reads two topics, and returns the second.
fn with_second_topic(scene: &mut Scene) -> Topic {
    let name = scene.settings.database.clone();
    let mut retired = Topic::create(&format!("{name}_retired"), &name);
    scene.settings.topics = format!("{name},{name}_retired");
    scene.set_option("topic.metadata.refresh.interval.ms", "metadataMaxAge", 1000);
    let name_of_protocol = json!("cooperative-sticky");
    let of_node = json!([{"name": name_of_protocol, "version": 3}]);
    let protocol = scene.by_language(&name_of_protocol, &name_of_protocol, &of_node);
    scene.set_option(
        "partition.assignment.strategy",
        "protocols",
        protocol.clone(),
    );
    scene.send_ids(0, "a-0");
    retired.send_to(0, "b", &[("id", "b-0")], "1");
    scene.start_instance();
    scene.wait_for_effects("a-0 b-0");
    retired
}

/// librdkafka reports the deleted topic's partitions as lost, and the member keeps the others.
fn a_deleted_topic_leaves_the_other_committing(scene: &mut Scene) {
    let retired = with_second_topic(scene);
    let name = format!("{}_retired", scene.settings.database);
    let restore = |scene: &Scene| drop(Topic::create(&name, &scene.settings.database));
    commits_after_loss(
        scene,
        "Unknown topic or partition",
        |_| retired.delete(),
        restore,
    );
}

fn a_refused_topic_leaves_the_other_committing(scene: &mut Scene) {
    with_second_topic(scene);
    let name = format!("{}_retired", scene.settings.database);
    let change = |scene: &Scene, action| change_acls_of(&name, scene, action, &["TOPIC"]);
    commits_after_loss(
        scene,
        "Topic authorization failed",
        |it| change(it, "deny"),
        |it| change(it, "allow"),
    );
}

/// Node differs, as `docs/kafka.md` says: it reads no topic until the lost one is back.
fn commits_after_loss(
    scene: &mut Scene,
    reason: &str,
    lose: impl FnOnce(&Scene),
    restore: impl FnOnce(&Scene),
) {
    // librdkafka queues this error together with the loss, so the next record comes after both.
    let name = &scene.settings.database;
    let of_librdkafka = format!("Subscribed topic not available: {name}_retired: Broker: {reason}");
    let error = scene.by_language(&*of_librdkafka, &of_librdkafka, "cannot read from Kafka");
    let count = |scene: &Scene| scene.instances[0].log().matches(error).count();
    let before = count(scene);
    lose(scene);
    scene.wait_for_log(error, before + 1);
    scene.send_ids(0, "a-1");
    if scene.language == Language::Node {
        let before = count(scene);
        scene.wait_for_log(error, before + 2);
        assert_eq!(scene.effects(), "a-0 b-0");
        restore(scene);
    }
    scene.wait_for_effects("a-0 a-1 b-0");
    // The member joins its group again after the loss, and Kafka would refuse the commit of a stop during that.
    scene.wait_for_offset(0, 2);
}

/// An offset on the marker would become invalid when retention deletes the marker.
fn the_offset_passes_a_marker_only_behind_finished_records(scene: &mut Scene) {
    let (gate, partition_of_a) = (scene.shut('!'), 3);
    let plan = [("a-0", End::Commit), ("a-1", End::Abort)];
    let product = u32::from('!').to_string();
    scene
        .topic
        .send_in_transactions(b"a", Some(&product), &plan);
    scene.start_instance();
    scene.wait_until_blocked_by(&gate);
    // The commit of this record would include any other offset that the loop deems due.
    scene.send_ids(0, "b-0");
    scene.wait_for_offset(0, 1);
    assert_eq!(scene.topic.committed(partition_of_a).unwrap_or(0), 0);
    drop(gate);
    scene.wait_for_offset(partition_of_a, 4);
    assert_eq!(scene.effects(), "a-0 b-0");
}

fn a_slow_key_holds_back_only_its_partition(scene: &mut Scene) {
    let gate = scene.shut('!');
    scene.send_ids(0, "a-0 a-1! a-2");
    scene.start_instance();
    scene.wait_until_blocked_by(&gate);
    scene.send_ids(1, "b-0 c-0 b-1");
    scene.wait_for_offset(1, 3);
    scene.wait_for_offset(0, 1);
}
