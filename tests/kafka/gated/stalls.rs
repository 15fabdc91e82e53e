//! The loop never stands still without a word, and bad records hold back no other key (K1).

use postgres::{Client, NoTls};

use super::{Scene, scenes, series};
use crate::instance::Language;

scenes!(
    refused_records_are_named_and_hold_back_no_other_key,
    refused_values_are_no_outage,
    a_loop_that_finishes_each_poll_names_a_refused_record,
    an_undefined_object_of_the_application_does_not_end_the_loop,
    an_outage_is_repeated_in_order_and_stores_nothing,
    a_refused_login_is_the_outcome_error_of_a_waiting_message,
    a_hung_handler_is_logged_and_so_is_the_bound_behind_it,
    large_records_reach_the_bound_of_bytes,
    two_members_with_one_instance_id_are_reported,
);

/// A message of the key `refused…` fails, and the inbox raises instead of storing it.
fn refuse(scene: &mut Scene, sqlstate: &str) {
    scene.execute(&format!(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'secret' USING ERRCODE = '{sqlstate}'; END $$;
         CREATE TRIGGER refuse BEFORE INSERT ON reservation FOR EACH ROW WHEN (NEW.order_id ^@ 'refused')
             EXECUTE FUNCTION refuse();
         CREATE TRIGGER refuse BEFORE INSERT ON inbox.sequenced_message FOR EACH ROW EXECUTE FUNCTION refuse()"
    ));
}

fn accept(scene: &mut Scene) {
    scene.execute("CREATE OR REPLACE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'");
}

/// Waits until the log names the refused record at this offset of the partition 0.
fn wait_until_named(scene: &mut Scene, id: &str, offset: usize) {
    let by_place = format!("(at the record {})", scene.record(offset));
    let by_id = format!(r#" id="{id}""#);
    let name = scene.by_language(&by_id, &by_place, &by_place);
    scene.wait_for_log(name, 1);
}

/// There are as many as tasks.
fn refused_records_are_named_and_hold_back_no_other_key(scene: &mut Scene) {
    pass_refused_records(scene, "42501", "refused1-0 refused2-0");
}

/// There are more than tasks. Only the class 22 tells the loop that an error is no outage.
fn refused_values_are_no_outage(scene: &mut Scene) {
    pass_refused_records(scene, "22023", "refused1-0 refused2-0 refused3-0");
}

fn pass_refused_records(scene: &mut Scene, sqlstate: &str, refused: &str) {
    refuse(scene, sqlstate);
    scene.set("CONCURRENCY", 2);
    scene.send_ids(0, refused);
    scene.start_instance();
    scene.wait_for_log("will be repeated", 1);
    scene.send_ids(1, "a-0 b-0 a-1 c-0");
    scene.wait_for_effects("a-0 a-1 b-0 c-0");
    scene.wait_for_offset(1, 4);
    for (offset, id) in refused.split(' ').enumerate() {
        wait_until_named(scene, id, offset);
    }
    assert!(!scene.stop().contains("secret"));
    assert_eq!(scene.topic.committed(0).unwrap_or(0), 0);
}

fn a_loop_that_finishes_each_poll_names_a_refused_record(scene: &mut Scene) {
    refuse(scene, "22023");
    scene.set("CONCURRENCY", 1);
    scene.send_ids(0, "a-0 refused-0 b-0");
    scene.start_instance();
    scene.wait_for_log("will be repeated", 1);
    wait_until_named(scene, "refused-0", 1);
    assert_eq!(scene.effects(), "a-0");
}

/// The inbox raises the same SQLSTATE for a missing sequence, which does end the loop.
fn an_undefined_object_of_the_application_does_not_end_the_loop(scene: &mut Scene) {
    refuse(scene, "42704");
    scene.send_ids(0, "refused-0 refused-1 a-0");
    scene.start_instance();
    scene.wait_for_log("will be repeated", 2);
    scene.wait_for_effects("a-0");
    accept(scene);
    scene.wait_for_effects("a-0 refused-0 refused-1");
    scene.wait_for_offset(0, 3);
}

/// Runs `meanwhile` while the database refuses the instance, which has started before.
fn without_logins(scene: &mut Scene, meanwhile: impl FnOnce(&mut Scene)) {
    scene.set("POOL_SECONDS", 1); // psycopg's pool reports a refusal only as its timeout
    scene.start_instance();
    scene.wait_for_group();
    during_outage(scene, meanwhile);
}

pub(super) fn during_outage(scene: &mut Scene, meanwhile: impl FnOnce(&mut Scene)) {
    let name = scene.settings.database.clone();
    let mut server =
        Client::connect(&scene.settings.url.replace(&name, "postgres"), NoTls).unwrap();
    let mut allow_logins = |is_allowed: bool| {
        let change = format!("ALTER DATABASE {name} ALLOW_CONNECTIONS {is_allowed}");
        server.batch_execute(&change).unwrap();
    };
    allow_logins(false);
    // A login that has passed the check holds this lock until its session is visible, and can be ended.
    let is_logging_in =
        "SELECT EXISTS (SELECT FROM pg_locks JOIN pg_database AS it ON objid = it.oid
        WHERE classid = 'pg_database'::regclass AND datname = current_database())";
    scene.wait("the last login", |it| {
        (!it.value::<bool>(is_logging_in)).then_some(())
    });
    scene.end_sessions("instance%");
    meanwhile(scene);
    allow_logins(true);
}

/// The partition has had a record before, so its messages are queued, and do not wait for the count of a start.
fn an_outage_is_repeated_in_order_and_stores_nothing(scene: &mut Scene) {
    scene.set("POOL_SECONDS", 1);
    scene.send_ids(0, "first-0");
    scene.start_instance();
    scene.wait_for_offset(0, 1);
    during_outage(scene, |scene| {
        scene.send_ids(0, "a-0 b-0 a-1 c-0 b-1 a-2");
        scene.wait_for_log("will be repeated", 3);
        assert_eq!(scene.topic.committed(0), Some(1));
    });
    scene.wait_for_offset(0, 7);
    assert_eq!(scene.effects(), "a-0 a-1 a-2 b-0 b-1 c-0 first-0");
    assert_eq!(scene.ever_stored(), [""; 0]);
}

fn a_refused_login_is_the_outcome_error_of_a_waiting_message(scene: &mut Scene) {
    scene.log_outcomes();
    without_logins(scene, |scene| {
        scene.send_ids(0, "a-0");
        // The first error could still come from a connection that was open before.
        scene.wait_for_log(r#"inbox.outcome="error""#, 2);
    });
    scene.wait_for_effects("a-0");
}

/// Waits for the warning that the loop stands at this bound, behind this record of the partition 0. Returns its text.
fn wait_for_stall(scene: &mut Scene, bound: &str, oldest: usize) -> String {
    let record = scene.record(oldest);
    let fields = format!(
        r#"has finished for a lease consumer="orders" bound="{bound}" oldest_record="{record}""#
    );
    let sentence = format!(
        "the bound of {bound}, and no message has finished for a lease: the oldest record is {record}\n"
    );
    let stall = scene.by_language(&fields, &sentence, &sentence);
    scene.wait_for_log(stall, 1);
    stall.clone()
}

/// The loop goes on looking for a stall until the shutdown timeout, which is another lease.
fn a_hung_handler_is_logged_and_so_is_the_bound_behind_it(scene: &mut Scene) {
    let _gate = scene.shut('!');
    scene.set("LEASE_SECONDS", 1);
    scene.send_ids(0, "b-0");
    scene.start_instance();
    scene.wait_for_offset(0, 1);
    scene.send_ids(0, &format!("a-hung! {}", series("a", 4999)));
    let stall = wait_for_stall(scene, "5,000 unfinished records", 1);
    let hung = scene.by_language(
        r#"the handler has outlived its lease consumer="orders" count=1 id="a-hung""#,
        "the handler of message 'a-hung' has outlived its lease",
        r#"the handler of message "a-hung" has outlived its lease"#,
    );
    scene.wait_for_log(hung, 1);
    assert_eq!(scene.stop().matches(&stall).count(), 1);
}

fn large_records_reach_the_bound_of_bytes(scene: &mut Scene) {
    let _gate = scene.shut('!');
    scene.set("LEASE_SECONDS", 1);
    scene.topic.compress_with("lz4");
    scene.send_ids(0, "a-hung!");
    let payload = " ".repeat(900_000);
    for id in series("a", 80).split(' ') {
        scene.topic.send_to(0, "a", &[("id", id)], &payload);
    }
    scene.start_instance();
    wait_for_stall(scene, "64 MiB of unfinished records", 0);
}

/// librdkafka ends the older of the two with a fatal error. Node's Kafka library joins again, so its loop can only warn.
fn two_members_with_one_instance_id_are_reported(scene: &mut Scene) {
    scene.set_option("group.instance.id", "groupInstanceId", "twice");
    scene.start_instance();
    scene.wait_for_group();
    scene.start_instance();
    if scene.language == Language::Node {
        return scene.wait_for_log("because another has the same groupInstanceId", 1);
    }
    let mut older = scene.instances.remove(0);
    assert!(!older.wait().success());
    assert!(older.log().to_lowercase().contains("fatal"));
}

/// Kafka removes a member that a busy machine keeps from reading for six seconds.
mod needs_cpu {
    use super::{Scene, scenes, series};
    use crate::instance::SESSION_TIMEOUT_MS;

    const SLOW: &str = "
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.2); RETURN NULL; END';
        CREATE TRIGGER slow BEFORE INSERT ON reservation EXECUTE FUNCTION slow()";

    scenes!(a_member_stays_in_its_group_at_a_bound);

    /// The last poll exceeds the bound by 100 records, which take 20 seconds. The test waits for 8 of those seconds.
    fn a_member_stays_in_its_group_at_a_bound(scene: &mut Scene) {
        let gate = scene.shut('!');
        scene.execute(SLOW);
        scene.shorten_sessions();
        scene.set_option(
            "max.poll.interval.ms",
            "rebalanceTimeout",
            SESSION_TIMEOUT_MS,
        );
        scene.send_ids(0, &format!("a-first! {}", series("a", 4998)));
        scene.start_instance();
        scene.wait_until_read("a-4997", 1);
        scene.send_ids(0, &series("a", 400).replace("a-", "a-late"));
        scene.wait_until_read("a-late0", 1);
        drop(gate);
        scene.wait_for_rows("reservation", 40);
        // A member that was removed is either still missing, or has read its unfinished records again.
        assert_eq!(scene.topic.group().unwrap().1.len(), 1);
        assert_eq!(scene.instances[0].log().matches("read a-4997.").count(), 1);
        assert!(scene.topic.committed(0) > Some(30));
    }
}
