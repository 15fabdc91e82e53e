//! Crashes, failover, logical replication, dumps, and the memory of a session (G1, G3, G4, G8, G9, G13).

mod load;
mod memory;

use std::{env, process::Command, slice};

use inbox_test_support::{
    Database, cluster,
    filled::{CONSUMER_ROLE, contents, fill, goes_on},
    inbox::{Session, sqlstate},
    releases::INBOX_SQL,
    retention::{claim, housekeep, rotate, rotations, try_claim},
    start_cluster, wait_for,
};
use load::Load;
use throwaway_cluster::Cluster;

use super::replication::publish;
use crate::installing::{EXTENSION, Project, empty, installed, recipe, select_schema};

/// Prepared transactions survive a crash, and hold their claims until somebody ends them.
#[test]
fn g1_g3_g4_g13_a_server_that_is_killed_loses_and_repeats_nothing() {
    let cluster = start_cluster();
    let database = Database::on(&cluster);
    let mut session = Session::new(&database);
    Load::set_up(&mut session);
    let load = Load::default();
    let mut instance = 0_i64;
    for round in 0..3 {
        load.run(slice::from_ref(&database), || {
            load.wait_for(100);
            if round == 0 {
                session.run("SET lock_timeout = '20s'");
                instance = session.value("SELECT min(id) FROM sequence_instance", &[]);
                for name in ["commit", "rollback"] {
                    session.run(&format!(
                        "BEGIN; SELECT inbox_claim('{name}', 'm'), inbox_claim('{name}', 'm', {instance}); PREPARE TRANSACTION '{name}'"
                    ));
                }
            }
            // One consumer dies before the others.
            let victim = "SELECT pg_terminate_backend(max(pid)) FROM pg_stat_activity WHERE query ~ '^SELECT deliver'";
            session.run(victim);
            load.wait_for(50);
            cluster.kill_postmaster().unwrap();
        });
        cluster.start().unwrap();
        session = Session::new(&database);
    }
    for (name, answer) in [("commit", "duplicate"), ("rollback", "claimed")] {
        let try_both = format!(
            "SELECT ARRAY[inbox_try_claim('{name}', 'm'), inbox_try_claim('{name}', 'm', {instance})]"
        );
        assert_eq!(
            session.value::<Vec<String>>(&try_both, &[]),
            ["in_flight"; 2]
        );
        session.run(&format!("{name} PREPARED '{name}'"));
        assert_eq!(session.value::<Vec<String>>(&try_both, &[]), [answer; 2]);
    }
    load.complete(&mut session);
}

/// Housekeeping does nothing on the standby, and the worker can run after the promotion.
#[test]
fn g4_g9_g11_g13_a_failover_loses_and_repeats_nothing() {
    let builder = Cluster::builder().fsync(false).preload("sequential_inbox");
    // A worker keeps the settings that it had when it connected, so turning it off later could allow one more rotation.
    let primary = builder
        .setting("sequential_inbox.housekeeping", "off")
        .setting("sequential_inbox.housekeeping_interval", "200ms")
        .start()
        .unwrap();
    let database = Database::bare_on(&primary);
    let mut session = Session::new(&database);
    session.run("CREATE EXTENSION sequential_inbox");
    Load::set_up(&mut session);
    let standby = primary.standby().unwrap();
    primary
        .sql(
            "postgres",
            "ALTER SYSTEM SET synchronous_standby_names = '*'",
        )
        .unwrap();
    primary.sql("postgres", "SELECT pg_reload_conf()").unwrap();
    wait_for("the standby to be synchronous", || {
        let state = primary
            .sql("postgres", "SELECT sync_state FROM pg_stat_replication")
            .unwrap();
        (state == "sync").then_some(())
    });

    let moved = database.moved_to(&standby);
    let mut there = Session::new(&moved);
    let load = Load::default();
    load.run(slice::from_ref(&database), || {
        session.run("SET sequential_inbox.rotation_lock_timeout = '20s'");
        load.wait_for(100);
        rotate(&mut session);
        load.wait_for(100);
        assert!(!housekeep(&mut there));
        assert_eq!(sqlstate(try_claim(&mut there, "m")), "25006");
        there.run("SELECT * FROM inbox_lookup('billing', '0-7'), inbox_metrics()");
        primary.kill_postmaster().unwrap();
    });
    standby.promote().unwrap();
    there = Session::new(&moved);
    load.complete(&mut there);
    assert_eq!(rotations(&mut there), 1);

    there.run(
        "UPDATE inbox_claim_ring SET sealed_at = '2000-01-01', oldest_sealed_at = '2000-01-01'",
    );
    there.run("ALTER SYSTEM SET sequential_inbox.housekeeping = on");
    there.run("SELECT pg_reload_conf()");
    wait_for("the worker to rotate the ring", || {
        (rotations(&mut there) == 2).then_some(())
    });
}

/// Follows the steps in docs/backups.md.
#[test]
fn g8_g13_logical_replication_moves_an_inbox() {
    let start = || {
        let builder = Cluster::builder()
            .fsync(false)
            .setting("wal_level", "logical");
        let cluster = builder
            .setting("max_logical_replication_workers", "12")
            .setting("max_worker_processes", "20")
            .start()
            .unwrap();
        cluster
            .sql("postgres", &format!("CREATE ROLE {CONSUMER_ROLE}"))
            .unwrap();
        let database = Database::bare_on(&cluster);
        database.execute("CREATE EXTENSION sequential_inbox");
        (cluster, database)
    };
    let ((old, from), (_new, to)) = (start(), start());
    let mut here = Session::new(&from);
    assert!(claim(&mut here, "copied"));
    publish(&from);
    to.execute(&format!(
        "CREATE SUBSCRIPTION s CONNECTION '{}' PUBLICATION inbox",
        old.dsn_of(from.name()).replace('\'', "''")
    ));
    // `fill` rotates the ring, which gives way to a reader such as the first copy.
    let mut there = Session::new(&to);
    let is_copied = "SELECT bool_and(srsubstate NOT IN ('i', 'd')) FROM pg_subscription_rel";
    wait_for("the first copy", || {
        there.value::<bool>(is_copied, &[]).then_some(())
    });
    fill(&mut here);
    here.run("SELECT inbox_release('billing', 'copied')");

    let without_sequences = |mut stored: std::collections::BTreeMap<String, String>| {
        stored.retain(|name, _| !name.ends_with("_seq"));
        stored
    };
    let expected = without_sequences(contents(&mut here));
    wait_for("the new server to have everything", || {
        (without_sequences(contents(&mut there)) == expected).then_some(())
    });
    there.run("DROP SUBSCRIPTION s");
    let page = include_str!("../../../docs/backups.md");
    there.run(recipe(page, "SELECT setval"));
    there.run(&format!(
        "SELECT inbox_grant('{CONSUMER_ROLE}', 'consumer')"
    ));
    goes_on(&mut there);
}

/// `inbox.sql` can also be dumped without the rest of its database.
#[test]
fn g8_g13_a_dump_contains_everything() {
    dump_and_restore(EXTENSION, "");
    dump_and_restore(INBOX_SQL, "--schema=inbox");
}

fn dump_and_restore(install: &str, custom_option: &str) {
    let database = installed(install);
    let mut session = Session::new(&database);
    fill(&mut session);
    session.run(
        "INSERT INTO inbox_claim_run (id, state, generation, claimed_from, claimed_to, claims, pages) VALUES (3, 'READY', 0, now(), now(), 1, 1);
         UPDATE inbox_claim_ring SET runs = _inbox_ready_runs();
         SELECT _inbox_write_pages(3, 1, ARRAY(SELECT _inbox_hash(salt, 'billing', 'packed') FROM inbox_claim_ring))",
    );
    session.run(
        "SELECT inbox_note_offsets('billing', '{orders-0@7}');
         UPDATE inbox_offset_note SET first_noted_at = now() - interval '1 year'",
    );
    let stored = contents(&mut session);
    let project = Project::new(&database);
    project.run(&format!(
        "pg_dump -f plain; pg_dump -Fc {custom_option} -f custom"
    ));
    for restore in [
        "psql -v ON_ERROR_STOP=1 -f plain",
        "pg_restore --jobs=4 --exit-on-error custom",
    ] {
        let restored = empty();
        select_schema(&restored);
        project.run(&format!("{restore} -d {}", restored.name()));
        let mut there = Session::new(&restored);
        assert_eq!(contents(&mut there), stored);
        assert!(!claim(&mut there, "packed"));
        let replay = "SELECT inbox_check_replay('billing', '{orders-0@6}', '{1}', '{forgotten}', NULL, NULL)";
        assert!(there.value::<String>(replay, &[]).contains("the offset 7"));
        goes_on(&mut there);
    }
}

/// The extension also has parameters of the server, which are stored when the inbox leaves it.
#[test]
fn g8_g13_a_move_keeps_the_settings() {
    let database = Database::bare();
    let retention = "SELECT _inbox_read_setting('claim_retention')";
    database.execute(INBOX_SQL);
    database.execute("UPDATE inbox_setting SET value = '30 days' WHERE name = 'claim_retention'");
    database.execute("CREATE EXTENSION sequential_inbox VERSION 'unpackaged'");
    database.execute("ALTER EXTENSION sequential_inbox UPDATE");
    assert_eq!(database.value::<String>(retention), "30 days");
    database.execute(&format!(
        "LOAD 'sequential_inbox'; ALTER DATABASE {} SET sequential_inbox.claim_retention = '90d'",
        database.name()
    ));
    database.execute(include_str!("../../../sql/move/from-extension.sql"));
    database.execute(INBOX_SQL);
    assert_eq!(database.value::<String>(retention), "90d");
}

/// The standby does not have the parameter of the primary, but the worker has stored it.
#[test]
fn g4_g8_a_failover_keeps_the_retention() {
    let builder = Cluster::builder().fsync(false).preload("sequential_inbox");
    let primary = builder
        .setting("sequential_inbox.housekeeping_interval", "100ms")
        .start()
        .unwrap();
    let database = Database::bare_on(&primary);
    database.execute("CREATE EXTENSION sequential_inbox");
    let standby = primary.standby().unwrap();
    for change in [
        "ALTER SYSTEM SET sequential_inbox.claim_retention = '90d'",
        "SELECT pg_reload_conf()",
    ] {
        primary.sql("postgres", change).unwrap();
    }
    let retention = "SELECT claim_retention = '90 days' FROM inbox_settings";
    let moved = database.moved_to(&standby);
    wait_for("the standby to have the retention", || {
        moved.value::<bool>(retention).then_some(())
    });
    primary.stop_immediate().unwrap();
    standby.promote().unwrap();
    assert!(moved.value::<bool>(retention));
}

/// The library can only read UTF-8.
#[test]
fn g1_it_works_in_a_database_with_another_encoding() {
    for encoding in ["LATIN1", "SQL_ASCII"] {
        let create = format!(
            "CREATE DATABASE {encoding} TEMPLATE template0 LOCALE 'C' ENCODING '{encoding}'"
        );
        cluster().sql("postgres", &create).unwrap();
        let database = Database::named(cluster(), &encoding.to_lowercase());
        let mut session = Session::new(&database);
        session.run("CREATE EXTENSION sequential_inbox");
        assert!(claim(&mut session, "café-1") && !claim(&mut session, "café-1"));
        session.run(
            "SELECT inbox_declare_sequence('menü', '1 day', '[{\"type\": \"entrée\"},
                 {\"type\": \"café\", \"releaseCondition\": {\"predecessor\": \"entrée\"}}]');
             SELECT inbox_receive(type, 'é', 'ü', 'payload') FROM unnest('{café,entrée}'::text[]) AS type",
        );
        let next = "SELECT idempotence_id FROM inbox_next(inbox_sequence('menü', 'ü'))";
        assert_eq!(session.value::<String>(next, &[]), "é");
        assert!(housekeep(&mut session));
        assert!(!claim(&mut session, "café-1"));
    }
}

/// An error that passes through Rust has no backtrace in its DETAIL if the server's environment asks for backtraces.
#[test]
fn g11_errors_have_no_backtrace() {
    if env::var_os("RUST_BACKTRACE").is_none_or(|value| value != "full") {
        // The environment of this process cannot change while other tests run.
        let mut again = Command::new(env::current_exe().unwrap());
        let again = again
            .args(["--exact", "slow::operation::g11_errors_have_no_backtrace"])
            .env("RUST_BACKTRACE", "full");
        let report = String::from_utf8(again.output().unwrap().stdout).unwrap();
        assert!(report.contains("ok. 1 passed"), "{report}");
        return;
    }
    let mut session = Session::new(&Database::new());
    let error = try_claim(&mut session, "").unwrap_err();
    let detail = error.as_db_error().and_then(|error| error.detail());
    assert_eq!(detail, Some("Different messages would look like one."));
}
