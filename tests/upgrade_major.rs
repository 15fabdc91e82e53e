//! `pg_upgrade` to a later major version (G8, G9, G13). `make check-upgrade-major` installs the extension for both versions:
//! PG_CONFIG is the old one, INBOX_NEW_PG_CONFIG the new one.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::env;

use inbox_test_support::{
    Database,
    filled::{CONSUMER_ROLE, contents, fill, goes_on},
    inbox::Session,
};
use throwaway_cluster::{Builder, Cluster};

fn preloaded() -> Builder {
    let builder = Cluster::builder().fsync(false).preload("sequential_inbox");
    builder
        .setting("sequential_inbox.housekeeping", "off")
        .setting("sequential_inbox.housekeeping_interval", "100ms")
}

#[test]
fn g8_g9_g13_pg_upgrade_keeps_everything() {
    let new_pg_config = env::var_os("INBOX_NEW_PG_CONFIG").expect("run make check-upgrade-major");
    let old = preloaded().start().unwrap();
    let database = Database::bare_on(&old);
    let name = database.name();
    database.execute(&format!(
        "CREATE ROLE {CONSUMER_ROLE}; CREATE SCHEMA \"in box\"; ALTER DATABASE {name} SET search_path = \"in box\";
         CREATE EXTENSION sequential_inbox SCHEMA \"in box\""
    ));
    let mut session = Session::new(&database);
    fill(&mut session);
    // There would be work for the worker. It must not run in the servers that pg_upgrade starts.
    session.run(
        "UPDATE inbox_worker_status SET installed_at = '2000-01-01';
         UPDATE inbox_claim_ring SET sealed_at = sealed_at - interval '1 year', oldest_sealed_at = oldest_sealed_at - interval '1 year';
         -- Recent minor releases store an option for each column that older releases of a later version reject.
         UPDATE pg_attribute SET attoptions = NULL WHERE attoptions::text LIKE '{pg_attver=%'",
    );
    let stored = contents(&mut session);
    // Without a reload, this takes effect when pg_upgrade starts the old server.
    session.run("ALTER SYSTEM SET sequential_inbox.housekeeping = on");
    drop(session);
    old.stop_fast().unwrap();

    let mut new = preloaded().pg_config(&new_pg_config);
    if new_pg_config.to_string_lossy().contains("18") {
        new = new.initdb_option("--no-data-checksums"); // both servers must have the same
    }
    let new = new.start_upgraded_from(&old).unwrap();
    let mut session = Session::new(&database.moved_to(&new));
    assert_eq!(contents(&mut session), stored);
    session.run(
        "UPDATE inbox_claim_ring SET sealed_at = now(), oldest_sealed_at = now() - interval '7 days';
         ALTER EXTENSION sequential_inbox UPDATE",
    );
    goes_on(&mut session);
}
