//! Somebody changes the tables of the ring.

use inbox_test_support::{
    Database, cluster,
    inbox::{Session, blocked, sqlstate},
    retention::{claim, housekeep, try_claim},
};
use std::thread;

use super::{Inbox, forgotten};
use crate::editions::{Edition, in_both_editions};

const TRUNCATE_ALL: &str = "DO $$ BEGIN
    EXECUTE (SELECT 'TRUNCATE ' || string_agg(tablename, ', ') FROM pg_tables WHERE schemaname = 'public');
END $$";

fn problems(database: &Database) -> Vec<String> {
    database.value("SELECT ARRAY(SELECT concat_ws(': ', problem, message_type, idempotence_id) FROM inbox_check())")
}

#[test]
fn g9_row_security_is_an_error() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.fill(2);
    inbox.claim(400);
    inbox.session.run(
        "CREATE ROLE cron; SELECT inbox_grant('cron', 'operator'); ALTER TABLE inbox_claim_0 ENABLE ROW LEVEL SECURITY; SET ROLE cron",
    );
    assert_eq!(
        sqlstate(inbox.session.query("SELECT inbox_housekeeping()", &[])),
        "42501"
    );
    // It does not apply to the owner.
    inbox.session.run("RESET ROLE");
    inbox.fill(1);
    assert_eq!(forgotten(&database, inbox.messages), 0);
}

#[test]
fn g1_an_inbox_whose_tables_are_all_empty_is_a_new_one() {
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        Inbox::new(&database).fill(4);
        let mut session = Session::new(&database);
        session.run(TRUNCATE_ALL);
        session.run("SELECT inbox_declare_sequence('customer', ordering => 'arrival')");
        for decision in ["process", "duplicate", "duplicate"] {
            let receive = "SELECT decision FROM inbox_receive('customer', 'm', 'c')";
            assert_eq!(session.value::<String>(receive, &[]), decision);
        }
        assert_eq!(forgotten(&database, 1600), 1600);
        assert!(claim(&mut session, "m") && !claim(&mut session, "m"));
        let works = "SELECT inbox_annotate('billing', 'm', '{}') AND inbox_release('billing', 'm') AND rotations = 0 FROM inbox_settings";
        assert!(session.value::<bool>(works, &[]));

        // This snapshot has no row of the ring that the rotation could replace.
        let mut old = Session::new(&database);
        old.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT");
        assert!(housekeep(&mut session) && claim(&mut session, "m"));
        assert_eq!(sqlstate(try_claim(&mut old, "m")), "40001");
    });
}

#[test]
fn g1_packed_claims_without_the_row_of_the_ring_are_an_error() {
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        let mut inbox = Inbox::new(&database);
        inbox.fill(3);
        inbox
            .session
            .run("CREATE TABLE saved AS TABLE inbox_claim_ring; TRUNCATE inbox_claim_ring");
        inbox.keep_house();
        assert_eq!(sqlstate(try_claim(&mut inbox.session, "1")), "55000");
        assert_eq!(
            problems(&database),
            ["the ring does not list the runs that exist: inbox_claim_ring"]
        );
        inbox
            .session
            .run("INSERT INTO inbox_claim_ring TABLE saved");
        assert_eq!(forgotten(&database, inbox.messages), 0);
    });
}

/// The session has already planned its statements when the key is dropped.
#[test]
fn g1_a_table_without_its_unique_key_is_an_error() {
    let database = Edition::InboxSql.database(cluster());
    let mut inbox = Inbox::new(&database);
    for table in ["inbox_claim_0", "inbox_claim_1", "inbox_claim_2"] {
        inbox.claim(1);
        let session = &mut inbox.session;
        assert!(claim(session, table));
        database.execute(&format!("ALTER TABLE {table} DROP CONSTRAINT {table}_pkey"));
        assert_eq!(sqlstate(try_claim(session, table)), "55000");
        assert_eq!(
            sqlstate(session.query("SELECT inbox_claim_batch('billing', ARRAY[$1])", &[&table])),
            "55000"
        );
        database.execute(&format!(
            "CREATE UNIQUE INDEX ON {table} (message_id, consumer)"
        ));
        assert!(!claim(session, table));
        inbox.fill(1);
    }
}

#[test]
fn g10_a_rewritten_table_does_not_look_empty() {
    let rewrite = |table| format!("ALTER TABLE {table} ADD added uuid DEFAULT gen_random_uuid()");
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        let mut inbox = Inbox::new(&database);
        inbox.fill(4);
        let session = &mut inbox.session;
        for (table, id) in [("inbox_claim_0", "1600"), ("inbox_packed_0", "1")] {
            session.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT");
            database.execute(&rewrite(table));
            assert_eq!(sqlstate(try_claim(session, id)), "40001");
            session.rollback();
        }
        let mut migration = Session::new(&database);
        migration.run(&format!("BEGIN; {}", rewrite("inbox_packed_1")));
        let result = thread::scope(|scope| {
            let claim = blocked(scope, &database, session, |session| {
                try_claim(session, "800")
            });
            migration.commit();
            claim.join().unwrap()
        });
        assert!(matches!(result, Ok(false)) || sqlstate(result) == "40001");
    });
}

#[test]
fn g13_a_run_with_missing_claims_is_reported_and_stops_nothing_else() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.fill(3);
    inbox
        .session
        .run("UPDATE inbox_packed_0 SET hashes = substring(hashes FROM 13)");
    inbox.fill(3);
    inbox.step_until("SELECT count(sources) > 0 FROM inbox_claim_run");
    assert_eq!(
        problems(&database),
        ["packed claims are missing: inbox_packed_0"]
    );
    inbox
        .session
        .run("UPDATE inbox_claim_run SET claimed_to = '2000-01-01' WHERE id = 0");
}

#[test]
fn inbox_check_finds_a_row_that_is_also_packed_without_a_lookup_for_each_row() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.fill(3);
    inbox.session.run(
        "TRUNCATE inbox_claim_1, inbox_claim_2; INSERT INTO inbox_claim_0 VALUES ('billing', '7')",
    );
    for rows in [1, 20_000] {
        inbox.claim(rows);
        assert_eq!(
            problems(&database),
            ["claimed again after it was packed: billing: 7"]
        );
    }
    let mut session = Session::new(&database);
    session.run("BEGIN; SELECT inbox_check()");
    assert!(
        session.value::<i64>(
            "SELECT pg_stat_get_xact_blocks_fetched('inbox_packed_0'::regclass)",
            &[]
        ) < 100
    );
    inbox
        .session
        .run("DELETE FROM inbox_claim_0 WHERE message_id = '7'");
}
