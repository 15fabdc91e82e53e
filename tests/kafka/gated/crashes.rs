//! A record that crashes the process becomes a dead letter without an operator (K3).

use inbox_test_support::inbox::Session;

use super::{Scene, scenes, series};

scenes!(
    a_crashing_record_becomes_a_dead_letter,
    the_third_start_stores_up_to_a_poll_with_a_new_message,
    the_third_start_stores_without_concurrency,
    a_third_reader_runs_other_keys_beside_a_slow_record,
    suspects_that_are_duplicates_share_a_transaction,
);

/// Stands for the 30 seconds after which the leases of a dead process expire.
const EXPIRE_LEASES: &str = "
    UPDATE inbox.sequenced_message SET next_attempt_at = now() WHERE leased_until > now() AND next_attempt_at > now();
    UPDATE inbox.sequenced_message SET leased_until = now() WHERE leased_until > now()";

const HAS_DEAD_LETTER: &str = "SELECT EXISTS (SELECT FROM inbox.inbox_dead_letters)";

/// Two come before the record is stored, and two more if a process has committed the offset of `a-0` meanwhile. Of the
/// workers' crashes, the first only makes suspects, and two use up `max_attempts`.
const MOST_CRASHES: usize = 7;

fn a_crashing_record_becomes_a_dead_letter(scene: &mut Scene) {
    // With a static id, a new instance gets the partitions without waiting for the session timeout of the dead one.
    scene.set_option("group.instance.id", "groupInstanceId", "only");
    let b = series("b", 20);
    scene.send_ids(0, "a-0");
    scene.topic.send_to(0, "a", &[("id", "a-1")], "crash");
    scene.send_ids(0, &format!("a-2 a-3 {b}"));

    let mut crashes = 0;
    while crashes_again(scene) {
        crashes += 1;
        assert!(crashes <= MOST_CRASHES, "the crashes do not end");
        scene.end_sessions("instance%");
        scene.execute(EXPIRE_LEASES);
    }
    scene.settle_unaided();
    assert_eq!(scene.effects(), format!("a-0 {b}"));
    assert_eq!(
        scene.stored(),
        ["a-1 dead 2", "a-2 waiting 0", "a-3 waiting 0"]
    );

    scene.execute("SELECT inbox.inbox_skip(id) FROM inbox.inbox_messages WHERE status = 'dead'");
    scene.wait_for_effects(&format!("a-0 a-2 a-3 {b}"));
}

/// Starts an instance, and waits until it has crashed, or until there is a dead letter.
fn crashes_again(scene: &mut Scene) -> bool {
    scene.start_instance();
    let mut instance = scene.instances.pop().unwrap();
    let has_crashed = scene.wait("a crash or a dead letter", |world| {
        let has_ended = instance.has_ended();
        (has_ended || world.value(HAS_DEAD_LETTER)).then_some(has_ended)
    });
    if !has_crashed {
        scene.instances.push(instance);
    }
    has_crashed
}

/// The first poll of the third start has only a duplicate. The second has a new message, and is the last one to be stored.
fn the_third_start_stores_up_to_a_poll_with_a_new_message(scene: &mut Scene) {
    scene.send_ids(0, "-0");
    for _ in 0..2 {
        scene.start_instance();
        scene.wait_for_offset(0, 1);
        assert!(!scene.stop().contains("the third start"));
        scene.topic.reset_offset(0, 0); // as if the process had crashed before its first commit
    }
    scene.start_instance();
    scene.wait_for_offset(0, 1);
    for (id, effects) in [("-1", "-0 -1"), ("-2", "-0 -1 -2")] {
        scene.send_ids(0, id);
        scene.wait_for_effects(effects);
    }
    assert_eq!(scene.ever_stored(), ["-1"]);
    let log = scene.stop();
    let warnings = Vec::from_iter(log.lines().filter(|it| it.contains("the third start")));
    assert!(
        matches!(warnings[..], [it] if it.contains(&scene.record(0))),
        "{log}"
    );
}

fn the_third_start_stores_without_concurrency(scene: &mut Scene) {
    scene.set("CONCURRENCY", 1);
    the_third_start_stores_up_to_a_poll_with_a_new_message(scene);
}

/// Stops the only instance, and lets the next one be the third at the first record of the partition 0.
fn stop_before_third_start(scene: &mut Scene) {
    scene.stop();
    scene.execute("UPDATE inbox._inbox_start SET readers = '{first, second}'");
    scene.topic.reset_offset(0, 0);
}

/// The test holds the claim of the slow record, as the partition's last owner does while its handler runs.
fn a_third_reader_runs_other_keys_beside_a_slow_record(scene: &mut Scene) {
    let mut owner = Session::new(&scene.database);
    owner.run("BEGIN; SELECT inbox.inbox_take('orders', 'a-0', 'a', '1')");
    scene.send_ids(0, "a-0");
    scene.start_instance();
    scene.wait_until_blocked_by(&owner);
    stop_before_third_start(scene);
    scene.send_ids(0, "b-0 c-0");
    scene.start_instance();
    scene.wait_for_log("this is the third start", 1);
    scene.wait_for_effects("b-0 c-0");
    drop(owner);
    scene.wait_for_effects("a-0 b-0 c-0");
}

/// The commits of the scene's database. A session reports its own at the latest when it ends.
fn commits(scene: &mut Scene) -> i64 {
    scene.end_sessions("instance%");
    scene.value("SELECT xact_commit FROM pg_stat_database WHERE datname = current_database()")
}

/// The scene waits only for Kafka meanwhile, so that it commits nothing itself.
fn suspects_that_are_duplicates_share_a_transaction(scene: &mut Scene) {
    scene.set("LIST_SIZE", 100);
    scene.send_ids(0, &series("", 1000));
    scene.start_instance();
    scene.wait_for_offset(0, 1000);
    stop_before_third_start(scene);

    scene.execute("SELECT pg_stat_force_next_flush()");
    let before = commits(scene);
    scene.start_instance();
    scene.wait_for_offset(0, 1000);
    assert!(scene.stop().contains("this is the third start"));
    let commits = commits(scene) - before;
    assert!(
        commits < 500,
        "1,000 duplicates took {commits} transactions"
    );
}
