//! Housekeeping makes progress under difficult conditions, and ends.

use std::thread;

use inbox_test_support::{
    Database, cluster,
    inbox::{Session, blocked, sqlstate},
    retention::{housekeep, rotate, rotations},
    wait_for,
};

use super::{Inbox, forgotten};
use crate::editions::in_both_editions;

const HANDLE: &str = "BEGIN; SELECT inbox_claim('billing', gen_random_uuid())";

/// Tries to rotate while a handler runs that only ends when the rotation has waited for two seconds.
fn rotates_beside_slow_handler(database: &Database) -> bool {
    let [mut handler, mut keeper] = [(); 2].map(|()| Session::new(database));
    handler.run(HANDLE);
    let pid = keeper.pid();
    let has_waited = "SELECT count(*) > 0 FROM pg_locks WHERE pid = $1 AND waitstart < clock_timestamp() - interval '2 s'";
    let attempt = thread::spawn(move || housekeep(&mut keeper));
    wait_for("the attempt", || {
        (attempt.is_finished() || handler.value(has_waited, &[&pid])).then_some(())
    });
    handler.commit();
    attempt.join().unwrap()
}

#[test]
fn g9_it_rotates_within_ten_attempts_although_handlers_are_slow() {
    let database = Database::new();
    assert!((0..10).any(|_| rotates_beside_slow_handler(&database)));
    assert_eq!(
        database.value::<i32>("SELECT rotation_failures FROM inbox_settings"),
        0
    );
}

#[test]
fn a_reader_that_comes_at_the_last_moment_does_not_reset_the_timeout() {
    let database = Database::new();
    let [mut handler, mut keeper, mut reader] = [(); 3].map(|()| Session::new(&database));
    handler.run(HANDLE);
    keeper.run("SET sequential_inbox.rotation_lock_timeout = '1min'");
    thread::scope(|scope| {
        let attempt = blocked(scope, &database, &mut keeper, housekeep);
        reader.run("BEGIN; SELECT FROM inbox_claim_1");
        handler.commit();
        assert!(!attempt.join().unwrap());
    });
    assert_eq!(
        database.value::<i32>("SELECT rotation_failures FROM inbox_settings"),
        1
    );
}

#[test]
fn an_explicit_lock_timeout_is_a_hard_limit() {
    let [by_row, by_parameter] = [(); 2].map(|()| Database::new());
    by_row.execute("UPDATE inbox_setting SET value = '99ms' WHERE name = 'rotation_lock_timeout'");
    by_parameter.execute(&format!(
        "ALTER DATABASE {} SET sequential_inbox.rotation_lock_timeout = '100ms'",
        by_parameter.name()
    ));
    for database in [by_row, by_parameter] {
        database.execute("INSERT INTO inbox_housekeeping_status VALUES (now(), 10)");
        assert!(!rotates_beside_slow_handler(&database));
    }
}

#[test]
fn the_default_lock_timeout_grows_however_it_is_spelled() {
    let database = Database::new();
    database
        .execute("UPDATE inbox_setting SET value = '100 ms' WHERE name = 'rotation_lock_timeout'");
    assert_eq!(database.value::<i32>("SELECT _inbox_gate_timeout(3)"), 800);
}

#[test]
fn a_stuck_transaction_stalls_the_others_for_the_longest_timeout_only_once() {
    let database = Database::new();
    let [mut stuck, mut keeper] = [(); 2].map(|()| Session::new(&database));
    stuck.run(HANDLE);
    keeper.run("INSERT INTO inbox_housekeeping_status VALUES (now(), 10)");
    assert!((0..3).all(|_| !housekeep(&mut keeper)));
    assert_eq!(
        database.value::<i32>("SELECT rotation_failures FROM inbox_settings"),
        11
    );
    stuck.commit();
    assert!(housekeep(&mut keeper));
}

const OLD_INSTANCES: &str = r#"SELECT inbox_declare_sequence('s', '1 day', '[{"type": "a"}]');
    INSERT INTO sequence_instance (name, context_id, state, retain_until) SELECT 's', generate_series(1, 3500), 'CLOSED', '2000-01-01'"#;

#[test]
fn g8_the_procedure_works_off_a_backlog_until_its_time_limit() {
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        let mut session = Session::new(&database);
        session.run(OLD_INSTANCES);
        for (limit, left) in [("0", 2500), ("1 hour", 0)] {
            session.run(&format!("CALL inbox_run_housekeeping('{limit}')"));
            assert_eq!(
                database.value::<i64>("SELECT count(*) FROM sequence_instance"),
                left
            );
        }
        assert!(
            database.value::<bool>("SELECT last_housekeeping_at IS NOT NULL FROM inbox_settings")
        );
        for limit in ["NULL", "'-1 s'"] {
            assert_eq!(
                sqlstate(session.query(&format!("CALL inbox_run_housekeeping({limit})"), &[])),
                "22023"
            );
        }
    });
}

#[test]
fn g9_a_backlog_of_instances_does_not_stop_packing() {
    let mut inbox = Inbox::new(&Database::new());
    inbox.session.run(OLD_INSTANCES);
    inbox.fill(3);
    assert!(inbox.is("SELECT count(*) > 0 FROM sequence_instance"));
}

#[test]
fn it_ends_if_the_sealed_tables_have_only_dead_rows() {
    let mut session = Session::new(&Database::new());
    rotate(&mut session);
    session.run(HANDLE);
    session.rollback();
    rotate(&mut session);
    assert!((0..3).any(|_| !session.value::<bool>("SELECT more FROM inbox_housekeeping()", &[])));
}

/// The table covers a week and needs more steps than there are tables for runs.
#[test]
fn g9_the_runs_of_one_large_table_are_merged() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.claim(15_000);
    inbox.session.run("SELECT setseed(0); UPDATE inbox_claim_0 SET claimed_at = now() - random() * interval '7 days'");
    inbox.fill(3);
    inbox.step_until("SELECT count(*) < 5 FROM inbox_claim_run");
    assert_eq!(forgotten(&database, inbox.messages), 0);
}

#[test]
fn g9_runs_that_cover_a_long_time_are_merged_when_no_table_is_left() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    for _ in 0..23 {
        inbox.fill(1);
        inbox
            .session
            .run("UPDATE inbox_claim_run SET claimed_from = now() - interval '10 days'");
    }
    assert_eq!(forgotten(&database, inbox.messages), 0);
}

#[test]
fn g9_it_packs_an_id_that_has_no_form_in_utf8() {
    for encoding in ["sql_ascii", "win1252"] {
        let create = format!(
            "CREATE DATABASE packs_{encoding} TEMPLATE template0 LOCALE 'C' ENCODING '{encoding}'"
        );
        cluster().sql("postgres", &create).unwrap();
        let database = Database::named(cluster(), &format!("packs_{encoding}"));
        database.execute("CREATE EXTENSION sequential_inbox");
        let mut inbox = Inbox::new(&database);
        let claim = r"SELECT inbox_claim('billing', E'caf\x81')";
        assert!(inbox.is(claim));
        inbox.fill(3);
        assert_eq!(rotations(&mut inbox.session), 3);
        assert!(!inbox.is(claim) && inbox.is(r"SELECT inbox_claim('billing', E'caf\x8d')"));
    }
}

/// Both have found the filter outdated, and so hold a lock that is in the way of the other's TRUNCATE.
#[test]
fn one_of_two_housekeepers_gives_way_at_the_filter() {
    let database = Database::new();
    Inbox::new(&database).fill(5);
    // The first must still be waiting when the second arrives, however slow the machine is.
    database.execute("ALTER FUNCTION _inbox_write_filter SET lock_timeout = '100s'");
    let write = |it: &mut Session| it.value::<bool>("SELECT _inbox_write_filter()", &[]);
    let mut first = Session::new(&database);
    thread::scope(|scope| {
        let mut second = Session::new(&database);
        second.run("BEGIN; TABLE _inbox_filter");
        let first = blocked(scope, &database, &mut first, write);
        assert!(!write(&mut second));
        second.commit();
        assert!(first.join().unwrap());
    });
}
