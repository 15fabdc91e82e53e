//! Twelve sessions make one administrative call at once, behind a running handler. Replicas that start together do that,
//! and so do two operators. Two or three sessions are too few to keep each other busy.

use std::thread;

use inbox_test_support::{Database, releases::INBOX_SQL, wait_for};

use crate::{
    editions::{Edition, in_both_editions},
    session::{Session, server},
};

const SESSIONS: usize = 12;

const SET_UP: &str = r#"
    SELECT inbox_declare_sequence('orders', ordering => 'position');
    SELECT inbox_declare_sequence('spare' || n, ordering => 'arrival') FROM generate_series(0, 11) AS n;
    SELECT inbox_put('orders', 'e' || n, 'c' || n, payload_text => '', "position" => 2),
        inbox_record_failure('billing', 'e' || n, payload_text => '', max_attempts => 1)
    FROM generate_series(1, 20) AS n"#;
const HANDLER: &str = r#"BEGIN; SELECT inbox_take('orders', 'running', 'c1', payload_text => '', "position" => 1), inbox_done()"#;
const DECLARE: &str = "SELECT inbox_declare_sequence('orders', '30 days', ordering => 'position')";

/// Starts the calls, in which `$n` is the session's number. Runs `release` once each has ended or waits for a lock.
fn herd(database: &Database, call: &str, release: impl FnOnce()) {
    let waiting = "SELECT count(*) FROM pg_stat_activity
                   WHERE datname = current_database() AND application_name = 'herd' AND wait_event_type = 'Lock'";
    let mut sessions = [(); SESSIONS].map(|()| Session::new(database));
    let mut observer = Session::new(database);
    thread::scope(|scope| {
        let calls = Vec::from_iter(sessions.iter_mut().enumerate().map(|(number, session)| {
            // Only a failing test waits that long. The last of twelve installations waits for all others, on a busy machine too.
            session.run(
                "SET application_name = herd; SET lock_timeout = 0; SET statement_timeout = '5 min'",
            );
            scope.spawn(move || session.run(&call.replace("$n", &number.to_string())))
        }));
        wait_for("each call to end or to wait", || {
            let ended = calls.iter().filter(|it| it.is_finished()).count();
            (ended + observer.number(waiting) as usize >= SESSIONS).then_some(())
        });
        release();
    });
    observer.expect("SELECT * FROM inbox_check()", "");
}

/// `before` runs in the handler's transaction.
fn behind_a_handler(edition: Edition, before: &str, call: &str) {
    let database = edition.database(server());
    database.execute(SET_UP);
    let mut handler = Session::new(&database);
    handler.run(&format!("{HANDLER}; {before}"));
    herd(&database, call, || handler.run("COMMIT"));
}

#[test]
fn each_call_ends_without_an_error() {
    in_both_editions(|edition| {
        for call in [
            DECLARE,
            "SELECT inbox_declare_sequence('orders', ordering => 'position')",
            "SELECT inbox_drop_sequence('spare$n')",
            "SELECT inbox_pause('orders')",
            "SELECT CASE $n % 2 WHEN 0 THEN inbox_pause('orders') ELSE inbox_resume('orders') END",
            "CALL inbox_run_housekeeping()",
            "CALL inbox_retry_all('billing')",
            "SELECT count(inbox_retry(id)) FROM (SELECT id FROM inbox_messages WHERE status = 'dead' ORDER BY id) AS m",
            "SELECT count(inbox_skip(id)) FROM (SELECT id FROM inbox_messages WHERE status = 'dead' ORDER BY id) AS m",
            "SELECT count(inbox_skip_gap(id)) FROM (SELECT id FROM sequence_instance ORDER BY id) AS i",
            "SELECT inbox_reset()",
        ] {
            println!("{call}");
            behind_a_handler(edition, "", call);
        }
        if let Edition::InboxSql = edition {
            assert!(!INBOX_SQL.contains("$n"));
            behind_a_handler(edition, "", edition.installation());
        }
    });
}

/// The first grant is still open, so all others meet it.
#[test]
fn grants_wait_for_each_other() {
    Session::new(&Database::bare_on(server())).run("CREATE ROLE herd_service");
    let grant = "SELECT inbox_grant('herd_service', 'consumer')";
    in_both_editions(|edition| behind_a_handler(edition, grant, grant));
}

/// ANALYZE takes the lock of VACUUM. A second one has queued behind the declarations, as in VACUUM ANALYZE.
#[test]
fn declarations_behind_a_vacuum_block_no_take() {
    let analyze = "BEGIN; ANALYZE sequence_instance";
    let queue = "SELECT count(*) FROM pg_locks JOIN pg_database d ON d.oid = database
                 WHERE datname = current_database() AND relation = 'sequence_instance'::regclass
                   AND mode = 'ShareUpdateExclusiveLock' AND NOT granted";
    in_both_editions(|edition| {
        let database = edition.database(server());
        database.execute(SET_UP);
        let [mut first, mut second, mut consumer] = [(); 3].map(|()| Session::new(&database));
        second.run("SET lock_timeout = '60 s'");
        let mut take_behind = |id: &str, queued: usize| {
            wait_for("the declarations to queue for the lock of VACUUM", || {
                (consumer.number(queue) as usize == queued).then_some(())
            });
            consumer.process(&format!(
                r#"'orders', '{id}', '{id}', payload_text => '', "position" => 1"#
            ));
        };
        first.run(analyze);
        herd(&database, DECLARE, || {
            thread::scope(|scope| {
                scope.spawn(|| second.run(analyze));
                take_behind("a", SESSIONS + 1);
                first.run("COMMIT");
            });
            take_behind("b", SESSIONS);
            second.run("COMMIT");
        });
    });
}

/// A migration keeps the lock of its grant until it commits.
#[test]
fn a_grant_does_not_block_the_installation_at_a_start() {
    let mut migration = Edition::InboxSql.session(&[]);
    migration.run("BEGIN; SELECT inbox_grant('pg_monitor', 'monitor')");
    migration
        .another()
        .run(&format!("SET inbox_install.keep_newer = on; {INBOX_SQL}"));
}
