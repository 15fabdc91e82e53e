//! Offsets that Kafka no longer has: after the topic's retention, and in a topic that was created again.

use inbox_test_support::inbox::Session;
use nix::sys::signal::Signal;

use crate::{
    CLUSTER, ITEM, in_each_language,
    instance::{Example, Language},
    share_servers,
    world::{INBOX_SQL, World},
};

in_each_language!(follow);

#[test]
fn spring_reads_all_of_a_topic_that_was_created_again() {
    let _servers = share_servers();
    let world = &mut World::start(&CLUSTER, Example::Spring, 1);
    world.send(60);
    world.verify();
    create_again_during_a_poll(world);
}

/// The starter's own tests have the other kinds of listener, and the count of starts.
#[test]
fn spring_stops_at_a_forgotten_record() {
    let _servers = share_servers();
    let world = &mut World::start(&CLUSTER, Example::Spring, 1);
    world.send(60);
    world.verify();
    world.instances.remove(0).stop();
    let end = world.topic.committed(0).unwrap();
    world.execute(
        "CREATE TEMP TABLE note AS TABLE inbox.inbox_offset_note;
         UPDATE note SET first_noted_at = now() - interval '1 year', noted_at = now() - interval '1 year';
         SELECT inbox.inbox_reset();
         INSERT INTO inbox.inbox_offset_note TABLE note",
    );
    world.topic.reset_offset(0, 0);
    world.start_instance();
    world.wait_for_log(&format!("reset the group to the offset {end} "), 1);
    world.wait("the listener to leave its group", |world| {
        world.topic.group()?.1.is_empty().then_some(())
    });
    assert_eq!(world.topic.committed(0), Some(0));
    assert_eq!(world.value::<i64>("SELECT count(*) FROM reservation"), 60);
}

fn follow(language: Language) {
    let _servers = share_servers();
    let world = &mut with_committed_offsets(language);
    for order in 0..world.orders {
        let key = format!("order-{order}");
        world.topic.send(Some(key.as_bytes()), Some("lost"), ITEM);
    }
    world.topic.delete_records();
    world.send(60);
    ends_if_it_may_not_skip(world, language);
    names_the_partitions_that_it_skips_in(world, language);

    create_again_during_a_poll(world);
    assert!(world.instances.remove(0).stop().success());

    set_fallback(world, language, "latest");
    world.start_instance();
    create_again_during_a_poll(world);
}

/// No instance runs afterwards.
fn with_committed_offsets(language: Language) -> World {
    let mut world = World::with(&CLUSTER, Some(INBOX_SQL), Example::Guide(language), 0);
    world.send(60);
    world.start_instance();
    world.verify();
    assert!(
        !world.instances[0]
            .log()
            .contains(&warning(&world, language))
    );
    assert!(world.instances.remove(0).stop().success());
    world
}

fn set_fallback(world: &mut World, language: Language, fallback: &str) {
    let mut options = language.hasty_options();
    let name = match language {
        Language::Node => "fallbackMode",
        _ => "auto.offset.reset",
    };
    options[name] = fallback.into();
    world.settings.options = Some(options);
}

fn ends_if_it_may_not_skip(world: &mut World, language: Language) {
    let (fallback, error) = match language {
        Language::Rust => ("error", "AutoOffsetReset"),
        Language::Python => ("error", "_AUTO_OFFSET_RESET"),
        Language::Node => ("fail", "OFFSET_OUT_OF_RANGE"),
    };
    set_fallback(world, language, fallback);
    let log = world.log_of_failed_run();
    assert!(log.contains(error));
    let partition = format!("in the partition {}-", world.settings.database);
    assert!(!matches!(language, Language::Python) || log.contains(&partition));
    world.settings.options = None;
}

fn names_the_partitions_that_it_skips_in(world: &mut World, language: Language) {
    world.start_instance();
    world.verify();
    assert!(world.instances[0].log().contains(&warning(world, language)));
}

/// For the last partition.
fn warning(world: &World, language: Language) -> String {
    let topic = &world.settings.database;
    match language {
        Language::Node => format!("no longer has the offset of {topic}-11,"),
        _ => format!("{topic} [11]: offset reset"),
    }
}

/// The frozen service never finds the topic missing, and has an offset of the old one left to commit. Each partition of
/// the new one has more records than that of the old one, so that no old offset is out of range.
///
/// Some clients learn of the new topic only from their Kafka library's log or internals. This fails if those change.
fn create_again_during_a_poll(world: &mut World) {
    let mut holder = Session::new(&world.database);
    holder.run("BEGIN; LOCK reservation IN SHARE MODE");
    world.send(1);
    world.wait_until_blocked_by(&holder);
    world.instances[0].signal(Signal::SIGSTOP);
    world.topic.create_again();
    world.send(2 * world.sent + 60);
    drop(holder);
    world.instances[0].signal(Signal::SIGCONT);
    world.verify();
    world.wait_for_log("was created again", 1);
}
