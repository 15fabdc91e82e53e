//! A rolling deployment from the hand-written loop of 0.13.0 to the call. Both must read a record alike.

use crate::{
    CLUSTER, ITEM,
    instance::{Example, Language},
    share_servers,
    world::{INBOX_SQL, World},
};

const ORDERS: u8 = 40;

#[test]
fn rust() {
    roll_out(Language::Rust);
}

#[test]
fn python() {
    roll_out(Language::Python);
}

#[test]
fn node() {
    roll_out(Language::Node);
}

fn roll_out(language: Language) {
    let _servers = share_servers();
    let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), Example::Released(language), 1);
    send_up_to(world, 1);
    world.settle();
    world.example = Example::Guide(language);
    world.start_instance();
    send_up_to(world, 2);
    world.wait_for_group();
    send_up_to(world, 3);
    world.settle();
    send_up_to(world, 4);
    assert!(world.instances.remove(0).stop().success());
    send_up_to(world, 5);
    world.settle();

    let effects: Vec<String> = world.value(
        r#"SELECT ARRAY(SELECT order_id || ' ' || message_id FROM reservation ORDER BY order_id COLLATE "C", number)"#,
    );
    let of_order = |it| (1..=5).map(move |place| format!(r"\xff{it:02x} \xfe{it:02x}{place:02x}"));
    assert_eq!(effects, Vec::from_iter((0..ORDERS).flat_map(of_order)));
}

/// Sends this message of each order, and resends all earlier ones. Neither keys nor ids are UTF-8.
fn send_up_to(world: &mut World, last: u8) {
    for place in (1..=last).rev() {
        for order in 0..ORDERS {
            let id = [0xfe, order, place];
            let topic = &mut world.topic;
            topic.send_with(Some(&[0xff, order]), &[("id", Some(&id))], ITEM);
        }
    }
    world.topic.flush();
}
