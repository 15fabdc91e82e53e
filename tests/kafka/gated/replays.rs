//! A record that was read before, and whose id is forgotten, stops the loop instead of running twice (K8).

use super::{Scene, scenes};

scenes!(
    a_forgotten_record_stops_the_loop,
    a_permitted_replay_runs,
    old_records_run_unless_they_are_forgotten,
    a_note_never_passes_an_unfinished_record,
);

/// The records' timestamps cannot move, so the day of the notes stays too.
const EXPIRE_NOTES: &str =
    "UPDATE inbox.inbox_offset_note SET first_noted_at = first_noted_at - interval '30 days'";

const FORGET_IDS: &str = "DELETE FROM inbox.inbox_claim_0";

const NOTES: &str =
    "SELECT ARRAY(SELECT partition || '@' || next_offset FROM inbox.inbox_offset_note ORDER BY 1)";

/// Processes two records as a role with only consumer access, lets the retention pass, and rewinds the group.
fn read_long_ago(scene: &mut Scene) {
    let role = scene.settings.database.clone();
    scene.execute(&format!(
        "CREATE ROLE {role} LOGIN; SELECT inbox.inbox_grant('{role}', 'consumer');
         GRANT ALL ON reservation, reservation_number_seq, stock, ever_stored TO {role}"
    ));
    let url = &mut scene.settings.url;
    *url = url.replace("user=postgres", &format!("user={role}"));
    scene.send_ids(0, "a-0 a-1");
    scene.start_instance();
    scene.wait_for_effects("a-0 a-1");
    scene.stop();
    scene.execute(EXPIRE_NOTES);
    scene.topic.reset_offset(0, 0);
}

fn a_forgotten_record_stops_the_loop(scene: &mut Scene) {
    read_long_ago(scene);
    scene.execute(FORGET_IDS);
    scene.send_ids(0, "a-2");
    let log = scene.log_of_failed_run();
    let names_both = log.contains(&format!("the record {} before", scene.record(0)))
        && log.contains("reset the group to the offset 2 ");
    assert!(names_both, "{log}");
    assert_eq!(scene.calls(), 2);
    assert_eq!(scene.topic.committed(0), Some(0));

    scene.topic.reset_offset(0, 2);
    scene.start_instance();
    scene.wait_for_effects("a-0 a-1 a-2");
}

fn a_permitted_replay_runs(scene: &mut Scene) {
    scene.set("CONCURRENCY", 1);
    read_long_ago(scene);
    scene.execute(FORGET_IDS);
    scene.execute("DELETE FROM reservation");
    let log = scene.log_of_failed_run();
    let call = &log[log.rfind("SELECT inbox.inbox_allow_replay(").expect(&log)..];
    scene.execute(call.split_inclusive(')').next().unwrap());
    scene.start_instance();
    scene.wait_for_effects("a-0 a-1");
}

/// At first the ids are still known. Then the records are newer than the notes, as in a topic that was created again.
fn old_records_run_unless_they_are_forgotten(scene: &mut Scene) {
    read_long_ago(scene);
    scene.send_ids(0, "backfill-0"); // as old as the notes, but behind them
    scene.start_instance();
    scene.wait_for_effects("a-0 a-1 backfill-0");
    scene.stop();

    scene.execute(&format!(
        "{EXPIRE_NOTES}, sent_before = now() - interval '29 days'"
    ));
    scene.execute(FORGET_IDS);
    scene.execute("DELETE FROM reservation");
    scene.topic.reset_offset(0, 1);
    scene.start_instance();
    scene.wait_for_effects("a-1 backfill-0");
}

/// A running loop writes its notes by itself, and so does one that stops.
fn a_note_never_passes_an_unfinished_record(scene: &mut Scene) {
    let _gate = scene.shut('!');
    scene.send_ids(0, "a-0 b-0! c-0");
    scene.start_instance();
    scene.wait_for_effects("a-0 c-0");
    scene.send_ids(1, "d-0");
    scene.wait_for_rows("inbox.inbox_offset_note", 2);
    scene.send_ids(1, "d-1");
    scene.wait_for_effects("a-0 c-0 d-0 d-1");
    scene.stop();
    assert_eq!(scene.value::<Vec<String>>(NOTES), ["0@1", "1@2"]);
}
