//! Rolling deployments from the guides' services of the last release, with today's package and with their own. All must
//! read a record alike.

use crate::{
    CLUSTER, ITEM, in_each_language,
    instance::{Example, Language},
    share_servers,
    world::{INBOX_SQL, World},
};

const ORDERS: u8 = 40;

in_each_language!(roll_out);

/// These build the packages of the last release from the git history.
mod git_history {
    use super::*;

    #[test]
    fn python() {
        roll_out_and_back(Language::Python);
    }

    #[test]
    fn node() {
        roll_out_and_back(Language::Node);
    }

    /// As in Python, librdkafka deals the partitions, and the old crate takes long to compile.
    mod repeats {
        use super::*;

        #[test]
        fn rust() {
            roll_out_and_back(Language::Rust);
        }
    }
}

fn roll_out(language: Language) {
    deploy(Example::Frozen(language), &[Example::Guide(language)]);
}

/// The member that has been in the group the longest is its leader, so each package is that once.
fn roll_out_and_back(language: Language) {
    let old = Example::LastRelease(language);
    deploy(old, &[Example::Frozen(language), old]);
}

fn deploy(first: Example, successors: &[Example]) {
    let _servers = share_servers();
    let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), first, 1);
    let mut last = 0;
    let mut send_next = |world: &mut World| {
        last += 1;
        send_up_to(world, last);
    };
    send_next(world);
    world.settle();
    for &successor in successors {
        world.example = successor;
        world.start_instance();
        send_next(world);
        world.wait_for_group();
        send_next(world);
        world.settle();
        send_next(world);
        assert!(world.instances.remove(0).stop().success());
        send_next(world);
        world.settle();
    }

    let effects: Vec<String> = world.value(
        r#"SELECT ARRAY(SELECT order_id || ' ' || message_id FROM reservation ORDER BY order_id COLLATE "C", number)"#,
    );
    let of_order =
        |it| (1..=last).map(move |place| format!(r"\xff{it:02x} \xfe{it:02x}{place:02x}"));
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
