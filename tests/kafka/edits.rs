//! The call after the edits that ordinary topics need: a second topic, and the id in the payload.

use std::fs;

use serde_json::json;

use crate::{
    CLUSTER, in_each_language,
    instance::{Example, Language},
    share_servers,
    topic::Topic,
    world::{INBOX_SQL, World},
};

in_each_language!(follow);

fn follow(language: Language) {
    let _servers = share_servers();
    let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), Example::Edited(language), 0);
    let name = format!("{}.second", world.settings.database);
    let second = &mut Topic::create(&name, &world.settings.database);
    world.settings.topics += &format!(",{name}");
    world.start_instance();
    bad_content_becomes_a_dead_letter(world);
    waits_for_a_schema_registry(world);
    commits_the_offsets_of_both_topics(world, second);
    ends_with_its_workers(world);
}

/// The Kafka key only spreads the events over the partitions.
pub fn send(topic: &mut Topic, name: &str, count: usize) {
    for number in 0..count {
        let event = json!({"id": format!("{name}-{number}"), "order": name, "sku": 1});
        topic.send(Some(&number.to_be_bytes()), None, Some(&event.to_string()));
    }
    topic.flush();
}

pub fn effects(world: &mut World, order: &str) -> i64 {
    world.value(&format!(
        "SELECT count(*) FROM reservation WHERE order_id = '{order}' AND message_id ^@ '{order}-'"
    ))
}

pub fn wait_for_effects(world: &mut World, order: &str, count: i64) {
    world.wait(&format!("{count} effects of {order}"), |world| {
        (effects(world, order) == count).then_some(())
    });
}

/// The second and third `send` have the same ids as the first.
fn bad_content_becomes_a_dead_letter(world: &mut World) {
    send(&mut world.topic, "good", 20);
    for payload in [Some("<secret/>"), Some(r#"{"order": "no id"}"#), None] {
        world.topic.send(Some(b"key"), Some("header"), payload);
    }
    send(&mut world.topic, "good", 40);
    world.settle();
    assert_eq!(effects(world, "good"), 40);
    let dead: Vec<String> = world.value(
        r#"SELECT ARRAY(
               SELECT coalesce(encode(m.payload, 'escape'), 'NULL') COLLATE "C"
               FROM inbox.inbox_dead_letters JOIN inbox.sequenced_message m USING (id)
               WHERE m.headers ->> 'kafka_record' ~ '^test_\d+-\d+@\d+$' ORDER BY 1)"#,
    );
    assert_eq!(dead, ["<secret/>", "NULL", r#"{"order": "no id"}"#]);
    let named = "SELECT headers ? 'identity_error' FROM inbox.sequenced_message WHERE payload = '<secret/>'";
    assert!(world.value::<bool>(named));
    assert!(!world.instances[0].log().contains("secret"));
}

fn waits_for_a_schema_registry(world: &mut World) {
    let folder = tempfile::tempdir().unwrap();
    let schema = folder.path().join("schema");
    let events = [
        json!({"id": "avro-1", "order": "avro", "sku": 1, "schema": schema}),
        json!({"id": "avro-2", "order": "avro", "sku": 1}),
    ];
    for event in events.map(|it| it.to_string()) {
        world.topic.send(Some(b"key"), None, Some(&event));
    }
    world.wait_for_log("will be repeated", 2);
    assert_eq!(effects(world, "avro"), 0);
    fs::write(&schema, "").unwrap();
    world.settle();
    assert_eq!(effects(world, "avro"), 2);
}

fn commits_the_offsets_of_both_topics(world: &mut World, second: &mut Topic) {
    send(&mut world.topic, "first", 100);
    send(second, "second", 100);
    wait_for_effects(world, "first", 100);
    wait_for_effects(world, "second", 100);
    assert!(world.instances.remove(0).stop().success());
    assert!(world.topic.is_acknowledged() && second.is_acknowledged());
}

fn ends_with_its_workers(world: &mut World) {
    world.start_instance();
    world.wait_for_group();
    world.execute("ALTER SCHEMA inbox RENAME TO gone");
    assert!(!world.instances[0].wait().success());
    assert!(world.instances[0].log().contains("install"));
    world.execute("ALTER SCHEMA gone RENAME TO inbox");
}
