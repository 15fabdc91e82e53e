//! Logical replication between two databases of one server, as docs/backups.md describes it.

use inbox_test_support::Database;
use throwaway_cluster::Cluster;

use crate::installing::recipe;

pub fn logical_cluster() -> Cluster {
    Cluster::builder()
        .fsync(false)
        .setting("wal_level", "logical")
        .setting("wal_retrieve_retry_interval", "100ms")
        .start()
        .unwrap()
}

/// Creates the manual's publication `inbox`.
pub fn publish(publisher: &Database) {
    let create = recipe(
        include_str!("../../../docs/backups.md"),
        "CREATE PUBLICATION",
    );
    // An older release lacks that table.
    match publisher.value("SELECT to_regclass('inbox_offset_note') IS NULL") {
        true => publisher.execute(&create.replace(" inbox_offset_note,", "")),
        false => publisher.execute(create),
    }
}

/// Creates the subscription `s` to the publication `inbox`.
pub fn subscribe(publisher: &Database, subscriber: &Database, option: &str) {
    // On one server, CREATE SUBSCRIPTION would wait for itself while it creates the slot.
    publisher.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')");
    subscriber.execute(&format!(
        "CREATE SUBSCRIPTION s CONNECTION $${}$$ PUBLICATION inbox WITH (create_slot = false, {option})",
        publisher.dsn()
    ));
}
