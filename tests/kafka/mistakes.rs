//! Wrong settings, and a missing topic or declaration: the call refuses to start, or its log leads to the cause.

use std::{io::Read, net::TcpListener, thread};

use serde_json::json;
use tokio::net::TcpSocket;

use crate::{
    CLUSTER,
    edits::{send, wait_for_effects},
    faults, in_each_language,
    instance::{Example, Language},
    share_servers,
    topic::Topic,
    world::{INBOX_SQL, World},
};

in_each_language!(follow);

fn follow(language: Language) {
    let _servers = share_servers();
    let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), Example::Edited(language), 0);
    let brokers = world.settings.brokers.clone();
    refuses_to_start_without_brokers(world, language);
    names_a_wrong_address(world);
    // sdk/node has these two tests for Node's library.
    if language != Language::Node {
        keeps_a_password_out_of_the_log(world);
        says_what_to_check_if_the_broker_hangs_up(world);
    }

    let mut options = language.hasty_options();
    if language == Language::Node {
        world.settings.brokers = brokers;
    } else {
        options["metadata.broker.list"] = brokers.into();
        options["topic.metadata.refresh.interval.ms"] = json!("500");
    }
    world.settings.options = Some(options);
    names_a_missing_topic(world, language);
    says_what_to_do_about_the_inbox(world);
}

fn refuses_to_start_without_brokers(world: &mut World, language: Language) {
    world.settings.brokers.clear();
    world.settings.options = (language == Language::Node).then(|| json!({"bootstrapBrokers": []}));
    assert!(world.log_of_failed_run().contains("must name a broker"));
    world.settings.options = None;
}

fn names_a_wrong_address(world: &mut World) {
    // It holds the port, but does not listen.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    world.settings.brokers.clone_from(&address);
    world.start_instance();
    world.wait_for_log(&address, 1);
    world.instances.clear();
}

fn keeps_a_password_out_of_the_log(world: &mut World) {
    // In Python, the refusal of the first is librdkafka's own text, which names only JAAS.
    for (name, word) in [("sasl.jaas.config", "JAAS"), ("sasl.passwort", "passwort")] {
        world.settings.options = Some(json!({name: "password=\"hunter2\""}));
        let log = world.log_of_failed_run();
        assert!(log.contains(word) && !log.contains("hunter2"), "{log}");
    }
    world.settings.options = None;
}

/// The server reads a request and closes the connection, as a broker does that expects TLS.
fn says_what_to_check_if_the_broker_hangs_up(world: &mut World) {
    let server = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let address = server.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut connection in server.incoming().flatten() {
            _ = connection.read(&mut [0; 1024]);
        }
    });
    world.settings.brokers.clone_from(&address);
    world.start_instance();
    world.wait_for_log(&address, 1);
    world.wait_for_log("security.protocol", 1);
    world.instances.clear();
    world.settings.brokers.clear();
}

/// Node reads no topic meanwhile, as `docs/kafka.md` says.
fn names_a_missing_topic(world: &mut World, language: Language) {
    let name = format!("{}.late", world.settings.database);
    world.settings.topics += &format!(",{name}");
    send(&mut world.topic, "first", 20);
    world.start_instance();
    world.wait_for_log(&name, 1);
    if language != Language::Node {
        wait_for_effects(world, "first", 20);
    }
    send(
        &mut Topic::create(&name, &world.settings.database),
        "late",
        20,
    );
    wait_for_effects(world, "first", 20);
    wait_for_effects(world, "late", 20);
}

/// The first mistake ends the loop, and the record waits through all three.
fn says_what_to_do_about_the_inbox(world: &mut World) {
    world.execute("SELECT inbox.inbox_reset()");
    world.execute("SELECT inbox.inbox_drop_sequence('orders')");
    send(&mut world.topic, "kept", 1);
    let mut ended = world.instances.remove(0);
    assert!(!ended.wait().success());
    assert!(["declare", "identify"].map(|it| ended.log().contains(it)) == [true; 2]);

    // A stream without types uses its own name as the type. The reset frees that name for another sequence.
    world.execute("SELECT inbox.inbox_reset()");
    world.execute(
        r#"SELECT inbox.inbox_declare_sequence('other', ordering => 'arrival', messages => '[{"type": "orders"}]');
           SELECT inbox.inbox_declare_sequence('orders', ordering => 'position')"#,
    );
    world.start_instance();
    world.wait_for_log("belongs to another sequence", 1);

    faults::set_read_only(world, true);
    world.wait_for_log("connect to a primary", 1);
    faults::set_read_only(world, false);
    world.execute("SELECT inbox.inbox_drop_sequence('other'), inbox.inbox_drop_sequence('orders'), inbox.inbox_declare_sequence('orders', ordering => 'arrival')");
    wait_for_effects(world, "kept", 1);
    assert!(
        !world.instances[0].log().contains("is not declared"),
        "the server's text"
    );
}
