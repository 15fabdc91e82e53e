//! What the call outlasts by itself, and what it refuses or ends with.

use std::{
    process::Command,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    CLUSTER, faults, in_each_language,
    instance::{Example, Language, PYTHON, SESSION_TIMEOUT_MS},
    share_servers,
    world::{INBOX_SQL, World},
};

in_each_language!(follow);

/// The ACL ends the first member's stream, and the death of the second starts a rebalance. The first may drop out of
/// the group until the ACL ends, but must not rejoin without its topic: that can crash its Kafka client.
#[test]
fn node_keeps_its_subscription_between_two_streams() {
    let _servers = share_servers();
    let world = &mut World::start(&CLUSTER, Example::NODE, 2);
    change_acls(world, "deny", &["TOPIC"]);
    world.wait("a refusal", |it| {
        it.instances[0].log().contains("authoriz").then_some(())
    });
    drop(world.instances.pop());
    world.wait("the end of the rebalance", |it| {
        let (state, members) = it.topic.group()?;
        (members.len() < 2 && !state.contains("Rebalance")).then_some(())
    });
    assert!(world.topic.all_members_subscribe());
    // The test's own client now remembers the refusal, and `wait_until_allowed` must get past that.
    assert!(world.topic.is_refused());

    change_acls(world, "allow", &["TOPIC"]);
    world.topic.wait_until_allowed();
    world.send(60);
    world.verify();
    assert!(world.topic.all_members_subscribe());
}

fn follow(language: Language) {
    let _servers = share_servers();
    let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), Example::Guide(language), 0);
    refuses_unsafe_settings(world, language);

    let mut options = language.hasty_options();
    if language == Language::Node {
        options["rebalanceTimeout"] = SESSION_TIMEOUT_MS.into();
    } else {
        options["max.poll.interval.ms"] = SESSION_TIMEOUT_MS.to_string().into();
    }
    world.settings.options = Some(options);
    outlasts_an_acl(world, &["TOPIC"], World::start_instance);
    outlasts_an_acl(world, &["TOPIC", "GROUP"], |_| ());
    outlasts_a_long_outage(world);
    assert!(world.instances.remove(0).stop().success());
}

fn refuses_unsafe_settings(world: &mut World, language: Language) {
    let refused: &[(&str, Value, &str)] = match language {
        Language::Node => &[
            ("autocommit", json!(true), "before"),
            ("isolationLevel", json!(0), "aborted"),
        ],
        _ => &[
            ("enable.auto.offset.store", json!("T"), "before"),
            ("isolation.level", json!("READ_UNCOMMITTED"), "aborted"),
            ("enable.auto.commit", json!("0"), "commit"),
        ],
    };
    for (name, value, reason) in refused {
        world.settings.options = Some(json!({*name: value}));
        let log = world.log_of_failed_run();
        assert!(log.contains(name) && log.contains(reason));
    }
}

fn change_acls(world: &World, action: &str, resources: &[&str]) {
    change_acls_of(&world.settings.database, world, action, resources);
}

/// rdkafka has no calls for ACLs.
pub fn change_acls_of(name: &str, world: &World, action: &str, resources: &[&str]) {
    let mut script = Command::new(&*PYTHON);
    script.args(["acl.py", &world.settings.brokers, action]);
    let status = script.arg(name).args(resources).status();
    assert!(status.unwrap().success());
}

/// Kafka refuses everything for five seconds after the service has first noticed.
fn outlasts_an_acl(world: &mut World, resources: &[&str], meanwhile: fn(&mut World)) {
    let refusals = |world: &World| {
        let logs = world.instances.iter().map(|it| it.log().to_lowercase());
        logs.map(|it| it.matches("authoriz").count()).sum::<usize>()
    };
    let before = refusals(world);
    change_acls(world, "deny", resources);
    meanwhile(world);
    world.wait("a refusal", |it| (refusals(it) > before).then_some(()));
    thread::sleep(Duration::from_secs(5));
    change_acls(world, "allow", resources);

    let allowed = Instant::now();
    world.topic.wait_until_allowed();
    world.send(60);
    world.verify();
    let default_refresh = Duration::from_secs(300);
    assert!(
        allowed.elapsed() < default_refresh / 2,
        "it has waited for new metadata"
    );
}

/// The service repeats its poll once a second, until that has outlasted the group's timeouts.
fn outlasts_a_long_outage(world: &mut World) {
    let before = world.instances[0].log().matches("will be repeated").count();
    let repeats = SESSION_TIMEOUT_MS as usize / 1000 + 3;
    faults::read_only_until(world, "will be repeated", before + repeats);
    world.verify();
    world.send(60);
    world.verify();
}
