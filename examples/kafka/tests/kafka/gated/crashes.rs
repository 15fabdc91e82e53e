//! The recipe of `docs/failures.md` for a record that crashes the process.

use super::{Scene, in_languages, series};

in_languages!(a_pause_makes_the_crashes_count: rust = Rust, python = Python, node = Node);

/// Stands for the 30 seconds after which the leases of a dead process expire.
const EXPIRE_LEASES: &str = "
    UPDATE inbox.sequenced_message SET next_attempt_at = now() WHERE leased_until > now() AND next_attempt_at > now();
    UPDATE inbox.sequenced_message SET leased_until = now() WHERE leased_until > now()";

fn a_pause_makes_the_crashes_count(scene: &mut Scene) {
    // With a static id, a new instance gets the partitions without waiting for the session timeout of the dead one.
    scene.set_option("group.instance.id", "groupInstanceId", "only");
    let [b, c] = ["b", "c"].map(|it| series(it, 20));
    scene.send_ids(0, "a-0");
    scene.topic.send_to(0, "a", &[("id", "a-1")], "crash");
    scene.send_ids(0, &format!("a-2 a-3 {b}"));
    scene.send_ids(1, &c);
    scene.log_of_failed_run();
    let stored = "SELECT count(*) FROM inbox.inbox_messages";
    assert_eq!(scene.value::<i64>(stored), 0, "the crash has left a trace");

    scene.execute("SELECT inbox.inbox_pause('orders')");
    scene.start_instance();
    scene.wait("the stored backlog", |world| {
        world.topic.is_acknowledged().then_some(())
    });
    scene.execute("SELECT inbox.inbox_resume('orders')");

    // The first crash only makes the leased messages suspects. The next two use up `max_attempts`.
    for _ in 0..3 {
        assert!(!scene.instances.pop().unwrap().wait().success());
        scene.end_sessions("instance%");
        scene.execute(EXPIRE_LEASES);
        scene.start_instance();
    }
    scene.settle_unaided();
    assert_eq!(scene.effects(), format!("a-0 {b} {c}"));
    let left: Vec<String> = scene.value(
        "SELECT ARRAY(SELECT concat_ws(' ', idempotence_id, status, attempts) FROM inbox.inbox_messages ORDER BY 1)",
    );
    assert_eq!(left, ["a-1 dead 2", "a-2 waiting 0", "a-3 waiting 0"]);

    scene.execute("SELECT inbox.inbox_skip(id) FROM inbox.inbox_messages WHERE status = 'dead'");
    scene.wait_for_effects(&format!("a-0 a-2 a-3 {b} {c}"));
}
