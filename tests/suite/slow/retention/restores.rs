//! Housekeeping runs while a restore or a subscription fills the tables.

use std::fs;

use inbox_test_support::{Database, cluster, inbox::Session, retention::rotations, wait_for};

use super::{IS_MERGED, IS_MERGING, IS_PACKED, Inbox, forgotten};
use crate::slow::replication::{logical_cluster, publish, subscribe};

/// Dumps and restores a database. The tables whose names begin with `late` come last, one by one, with housekeeping before each.
pub(super) fn restore_late(database: &Database, messages: i64, late: &[&str]) {
    let copy = Database::bare();
    let dump = format!("{}/{}", cluster().socket_dir().display(), copy.name());
    let list = format!("{dump}.list");
    cluster()
        .run("pg_dump", ["-Fc", "-f", &dump, database.name()])
        .unwrap();
    let entries = cluster().run("pg_restore", ["--list", &dump]).unwrap();
    let restore = |part: Option<&&str>| {
        let part_of = |entry: &str| {
            late.iter()
                .find(|name| entry.contains(&format!("TABLE DATA public {name}")))
        };
        let chosen: Vec<_> = entries
            .lines()
            .filter(|entry| part_of(entry) == part)
            .collect();
        fs::write(&list, chosen.join("\n")).unwrap();
        cluster()
            .run("pg_restore", ["-e", "-L", &list, "-d", copy.name(), &dump])
            .unwrap();
    };
    restore(None);
    let mut inbox = Inbox {
        messages,
        ..Inbox::new(&copy)
    };
    for part in late {
        inbox.keep_house();
        restore(Some(part));
    }
    assert_eq!(forgotten(&copy, messages), 0, "{late:?}");
    inbox.fill(3);
    assert_eq!(forgotten(&copy, inbox.messages), 0, "{late:?}, later");
}

#[test]
fn g13_runs_are_neither_merged_nor_relied_on_before_they_are_restored() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.fill(4);
    inbox.claim(400);
    for state in [IS_PACKED, IS_MERGING, IS_MERGED] {
        inbox.step_until(state);
        restore_late(
            &database,
            inbox.messages,
            &["inbox_packed_3", "inbox_packed_"],
        );
    }
    restore_late(&database, inbox.messages, &["inbox_claim_run"]);
}

#[test]
fn g13_claims_of_unknown_age_are_not_packed() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.fill(2);
    inbox.claim(400);
    restore_late(&database, inbox.messages, &["inbox_claim_ring"]);
    inbox.fill(2);
    let in_order = [
        "inbox_claim_0",
        "inbox_claim_1",
        "inbox_claim_2",
        "inbox_claim_ring",
        "inbox_claim_run",
        "inbox_packed_",
    ];
    inbox.claim(400);
    restore_late(&database, inbox.messages, &in_order);
}

#[test]
fn g13_a_table_that_gets_rows_after_it_was_packed_is_packed_again() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.fill(2);
    inbox.claim(400);
    inbox.step_until(IS_PACKED);
    inbox.messages += 1;
    inbox.session.run(&format!(
        "INSERT INTO inbox_claim_0 VALUES ('billing', '{}')",
        inbox.messages
    ));
    inbox.fill(1);
    assert_eq!(forgotten(&database, inbox.messages), 0);
    assert!(inbox.is("SELECT count(*) = 1 FROM inbox_lookup('billing', '1')"));
}

#[test]
fn g13_a_subscriber_does_no_housekeeping_until_the_switchover() {
    let cluster = logical_cluster();
    let [old, new] = [(); 2].map(|()| Database::bare_on(&cluster));
    for database in [&old, &new] {
        database.execute("CREATE EXTENSION sequential_inbox");
    }
    publish(&old);
    subscribe(&old, &new, "copy_data = false");
    let catch_up = |messages: i64| {
        let mut session = Session::new(&new);
        let has_arrived = format!("SELECT count(*) > 0 FROM inbox_claims WHERE id2 = '{messages}'");
        wait_for("the subscriber", || {
            session.value::<bool>(&has_arrived, &[]).then_some(())
        });
    };

    let mut publisher = Inbox::new(&old);
    publisher.fill(4);
    publisher.claim(400);
    catch_up(publisher.messages);
    let mut subscriber = Inbox::new(&new);
    subscriber.keep_house();
    publisher.claim(500);
    catch_up(publisher.messages);
    new.execute("DROP SUBSCRIPTION s");
    assert_eq!(forgotten(&new, publisher.messages), 0);
    assert_eq!(rotations(&mut subscriber.session), 4);
    subscriber.messages = publisher.messages;
    subscriber.fill(1);
}
