//! The services of the guides with their bulk handlers.

use crate::{
    CLUSTER, expect_batches, faults, in_each_language,
    instance::{Example, Language},
    odd_records, share_servers,
    world::{INBOX_SQL, World},
};

in_each_language!(keeps_every_record);

/// The backlog names most products twice, and has several messages of each order.
fn keeps_every_record(language: Language) {
    let _servers = share_servers();
    let world = &mut World::with(&CLUSTER, Some(INBOX_SQL), Example::Bulk(language), 0);
    world.send(600);
    world.start_instance();
    world.verify();
    expect_batches(world);
    odd_records(world);
    assert!(world.instances[0].stop().success());
}

mod repeats {
    use super::*;

    #[test]
    fn all_survive_faults() {
        let _servers = share_servers();
        for language in [Language::Rust, Language::Python, Language::Node] {
            faults::all(&mut World::start(&CLUSTER, Example::Bulk(language), 2));
        }
    }
}
