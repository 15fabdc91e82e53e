//! What the loop does at its stop with the records that it has read (K1).

use inbox_test_support::inbox::Session;
use nix::sys::signal::Signal;

use super::{Registry, Scene, scenes};
use crate::instance::Instance;

scenes!(
    the_default_stop_logs_how_many_records_it_leaves,
    the_shutdown_timeout_uses_no_attempt_and_moves_no_offset,
    the_shutdown_timeout_without_concurrency,
    a_job_that_stops_at_its_last_record_finishes_all,
    a_stop_during_the_start_finishes_the_poll_without_concurrency,
    a_job_also_finishes_the_records_that_it_stores_at_its_third_start,
    the_third_start_of_a_job_runs_its_records,
    a_job_warns_of_stored_records_that_outlast_its_timeout_and_gives_them_back,
    a_job_identifies_the_rest_of_its_poll_and_reads_no_more,
    a_job_identifies_the_rest_without_concurrency,
    the_shutdown_timeout_ends_a_job_with_a_warning,
    after_an_error_a_job_finishes_only_its_running_handlers,
);

const UNFINISHED: &str = "could not finish all records, and leaves some to Kafka";
const LEFT_STORED: &str = "could not finish the stored records";

/// Makes the service a job that finishes what it has read, however long that takes.
fn as_job(scene: &mut Scene) {
    scene.set("FINISH_ON_STOP", true);
    scene.set("SHUTDOWN_SECONDS", 3600);
}

/// Returns the instance once its loop has noticed the stop.
fn stopping(scene: &mut Scene) -> Instance {
    let instance = scene.instances.pop().unwrap();
    let line = scene.by_language("stopping", "the loop stops", "the loop stops");
    inbox_test_support::wait_for("the stop", || instance.log().contains(line).then_some(()));
    instance
}

#[track_caller]
fn expect_line(log: &str, level: &str, text: &str, count: usize) {
    let mut lines = log.lines().filter(|it| it.contains("to Kafka"));
    let line = lines.next().expect(text);
    let last_word = line.rsplit([' ', '=']).next();
    let is_expected =
        line.contains(level) && line.contains(text) && last_word == Some(&count.to_string());
    assert!(is_expected && lines.next().is_none(), "{log}");
}

fn the_default_stop_logs_how_many_records_it_leaves(scene: &mut Scene) {
    let gate = scene.shut('!');
    scene.set("SHUTDOWN_SECONDS", 3600);
    scene.send_ids(0, "a-0! a-1 a-2 b-0");
    scene.start_instance();
    scene.wait_until_blocked_by(&gate);
    scene.wait_for_effects("b-0");
    scene.instances[0].signal(Signal::SIGTERM);
    let mut instance = stopping(scene);
    drop(gate);
    assert!(instance.wait().success());
    let text = "records that were read but not finished are left to Kafka";
    expect_line(&instance.log(), "INFO", text, 2);
    assert_eq!(scene.effects(), "a-0 b-0");
    assert_eq!(scene.topic.committed(0), Some(1));
}

fn the_shutdown_timeout_uses_no_attempt_and_moves_no_offset(scene: &mut Scene) {
    let gate = scene.shut('!');
    scene.send_ids(0, "a-0");
    scene.start_instance();
    scene.wait_for_offset(0, 1);
    scene.send_ids(0, "a-1!");
    scene.wait_until_blocked_by(&gate);
    scene.stop();
    assert_eq!(
        (scene.stored(), scene.topic.committed(0)),
        (vec![], Some(1))
    );
}

fn the_shutdown_timeout_without_concurrency(scene: &mut Scene) {
    scene.set("CONCURRENCY", 1);
    the_shutdown_timeout_uses_no_attempt_and_moves_no_offset(scene);
}

fn a_job_that_stops_at_its_last_record_finishes_all(scene: &mut Scene) {
    as_job(scene);
    let gate = scene.shut('!');
    scene.send_ids(0, "a-0! a-1 a-2 last-0");
    scene.start_instance();
    scene.wait_for_effects("last-0");
    scene.instances[0].signal(Signal::SIGTERM);
    let mut instance = stopping(scene);
    drop(gate);
    assert!(instance.wait().success());
    assert_eq!(scene.effects(), "a-0 a-1 a-2 last-0");
    assert!(scene.topic.is_acknowledged() && !instance.log().contains("to Kafka"));
}

fn a_stop_during_the_start_finishes_the_poll_without_concurrency(scene: &mut Scene) {
    scene.set("CONCURRENCY", 1);
    scene.set("SHUTDOWN_SECONDS", 3600);
    let mut holder = Session::new(&scene.database);
    holder.run("BEGIN; LOCK inbox._inbox_start");
    scene.send_ids(0, "a-0");
    scene.start_instance();
    scene.wait_until_blocked_by(&holder);
    scene.instances[0].signal(Signal::SIGTERM);
    let mut instance = stopping(scene);
    drop(holder);
    assert!(instance.wait().success());
    assert_eq!(scene.effects(), "a-0");
}

/// Stops a job at its third start, while its workers run some of the three stored records. Returns its log.
///
/// Each record has its own key, because its take would wait for a worker that already runs an earlier one of that key.
fn stop_at_third_start(scene: &mut Scene, shutdown_seconds: u32, others: &str) -> String {
    let gate = scene.shut('!');
    scene.send_ids(0, "a-0! b-0! c-0!");
    scene.set("SHUTDOWN_SECONDS", 0);
    for _ in 0..2 {
        scene.start_instance();
        scene.wait_until_blocked_by(&gate);
        scene.stop();
        scene.end_sessions("instance%");
    }
    scene.set("SHUTDOWN_SECONDS", shutdown_seconds);
    scene.start_instance();
    scene.wait_for_rows("inbox.inbox_messages", 3);
    scene.wait_until_blocked_by(&gate);
    scene.instances[0].signal(Signal::SIGTERM);
    let mut instance = stopping(scene);
    scene.execute(&format!(
        "SELECT inbox.inbox_put('orders', id, id, payload_text => payload) FROM (VALUES {others}) AS it (id, payload)"
    ));
    drop(gate);
    assert!(instance.wait().success());
    assert!(instance.log().contains("this is the third start"));
    instance.log()
}

fn a_job_also_finishes_the_records_that_it_stores_at_its_third_start(scene: &mut Scene) {
    as_job(scene);
    scene.set("CONCURRENCY", 2);
    let log = stop_at_third_start(scene, 3600, "('x', 'later'), ('y', 'later')");
    assert_eq!(scene.effects(), "a-0 b-0 c-0");
    assert!(!log.contains(LEFT_STORED));
}

/// Without concurrency, a job needs no `finish_on_stop`.
fn the_third_start_of_a_job_runs_its_records(scene: &mut Scene) {
    scene.set("CONCURRENCY", 1);
    stop_at_third_start(scene, 3600, "('x', 'later')");
    assert_eq!(scene.effects(), "a-0 b-0 c-0");
}

fn a_job_warns_of_stored_records_that_outlast_its_timeout_and_gives_them_back(scene: &mut Scene) {
    as_job(scene);
    scene.set("LEASE_SECONDS", 3600);
    let log = stop_at_third_start(scene, 3, "('x', 'hang')");
    assert!(log.contains(LEFT_STORED));
    scene.wait_for_rows("inbox.inbox_poll('orders') WHERE id = 'x'", 1);
}

fn a_job_identifies_the_rest_of_its_poll_and_reads_no_more(scene: &mut Scene) {
    as_job(scene);
    let registry = Registry::down(scene);
    scene.send_ids(0, "a-0");
    scene.send_for_identify("a-1", "registry");
    scene.send_ids(0, "a-2");
    scene.start_instance();
    scene.wait_for_log("will be repeated", 1);
    scene.send_ids(0, "a-3");
    scene.instances[0].signal(Signal::SIGTERM);
    let mut instance = stopping(scene);
    registry.start();
    assert!(instance.wait().success());
    assert_eq!(scene.effects(), "a-0 a-1 a-2");
    assert_eq!(scene.topic.committed(0), Some(3));
}

fn a_job_identifies_the_rest_without_concurrency(scene: &mut Scene) {
    scene.set("CONCURRENCY", 1);
    a_job_identifies_the_rest_of_its_poll_and_reads_no_more(scene);
}

fn the_shutdown_timeout_ends_a_job_with_a_warning(scene: &mut Scene) {
    as_job(scene);
    let _gate = scene.shut('!');
    scene.set("SHUTDOWN_SECONDS", 1);
    scene.send_ids(0, "a-0! a-1");
    scene.start_instance();
    scene.wait_until_read("a-1", 1);
    expect_line(&scene.stop(), "WARN", UNFINISHED, 2);
    assert_eq!(scene.stored(), [""; 0]);
}

/// The workers fail because they miss the inbox, which is back before the running handler ends.
fn after_an_error_a_job_finishes_only_its_running_handlers(scene: &mut Scene) {
    as_job(scene);
    let gate = scene.shut('!');
    scene.send_ids(0, "a-0! a-1 a-2");
    scene.start_instance();
    scene.wait_until_blocked_by(&gate);
    scene.wait_until_read("a-2", 1);
    scene.execute("ALTER SCHEMA inbox RENAME TO gone");
    let mut instance = stopping(scene);
    scene.execute("ALTER SCHEMA gone RENAME TO inbox");
    drop(gate);
    assert!(!instance.wait().success());
    expect_line(&instance.log(), "WARN", UNFINISHED, 2);
    assert_eq!(scene.effects(), "a-0");
}
