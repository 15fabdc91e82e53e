//! The background worker (G8, G9, G13). It needs a server that has loaded the library at its start.

use std::{fs, sync::OnceLock};

use inbox_test_support::{Database, inbox::Session, retention::claim, wait_for};
use throwaway_cluster::Cluster;

/// The server that most tests share. Each test has its own databases.
fn shared() -> &'static Cluster {
    static CLUSTER: OnceLock<Cluster> = OnceLock::new();
    CLUSTER.get_or_init(|| start("100ms"))
}

fn start(interval: &str) -> Cluster {
    let builder = Cluster::builder().fsync(false).preload("sequential_inbox");
    builder
        .setting("sequential_inbox.housekeeping_interval", interval)
        .start()
        .unwrap()
}

fn with_extension(cluster: &Cluster) -> (Database, Session) {
    let database = Database::bare_on(cluster);
    let mut session = Session::new(&database);
    session.run("CREATE EXTENSION sequential_inbox");
    (database, session)
}

/// Stores sequence instances whose retention is over.
fn give_work(session: &mut Session, instances: i32) {
    session.run(&format!(
        "SELECT inbox_declare_sequence('s', '1 day', '[{{\"type\": \"a\"}}]');
         INSERT INTO sequence_instance (name, context_id, retain_until)
             SELECT 's', n::text, '2000-01-01' FROM generate_series(1, {instances}) AS n"
    ));
}

fn wait_until_done(session: &mut Session) {
    wait_for("the worker to delete the instances", || {
        let is_done = "SELECT NOT EXISTS (SELECT FROM sequence_instance)";
        session.value::<bool>(is_done, &[]).then_some(())
    });
}

/// Waits until the worker has finished more rounds in the session's database.
fn wait_for_rounds(session: &mut Session, rounds: usize) {
    let last_run = "SELECT last_run_at::text FROM inbox_settings";
    for _ in 0..rounds {
        let before: Option<String> = session.value(last_run, &[]);
        wait_for("a round of the worker", || {
            (session.value::<Option<String>>(last_run, &[]) != before).then_some(())
        });
    }
}

/// Gives the worker work in the session's database, and checks that it is still there after three rounds in `clock`'s.
#[track_caller]
fn assert_work_is_left(session: &mut Session, clock: &mut Session) {
    give_work(session, 1);
    wait_for_rounds(clock, 3);
    assert_eq!(
        session.value::<i64>("SELECT count(*) FROM sequence_instance", &[]),
        1
    );
}

#[test]
fn g8_g9_it_does_housekeeping_with_the_settings_of_each_database() {
    for schema in ["public", "\"in box\""] {
        let database = Database::bare_on(shared());
        let name = database.name();
        database.execute(&format!(
            "CREATE SCHEMA IF NOT EXISTS {schema}; ALTER DATABASE {name} SET search_path = {schema};
             ALTER DATABASE {name} SET sequential_inbox.claim_retention = '1s';
             ALTER DATABASE {name} SET sequential_inbox.housekeeping_batch_size = 2;
             CREATE EXTENSION sequential_inbox SCHEMA {schema}"
        ));
        let mut session = Session::new(&database);
        assert!(claim(&mut session, "m"));
        give_work(&mut session, 5);
        wait_until_done(&mut session);
        wait_for("the claim to expire", || {
            claim(&mut session, "m").then_some(())
        });
        let is_shown = "SELECT preloaded AND housekeeping AND failures = 0 AND last_run_at > now() - interval '1 minute'
                            AND housekeeping_batch_size = 2 AND claim_retention = '1 second' FROM inbox_settings";
        assert!(session.value::<bool>(is_shown, &[]));
    }
}

/// A dump may be in the middle of being restored.
#[test]
fn g13_it_leaves_a_new_installation_alone() {
    let (_other, mut clock) = with_extension(shared());
    let database = Database::bare_on(shared());
    let mut session = Session::new(&database);
    session.run(&format!(
        "ALTER DATABASE {} SET sequential_inbox.housekeeping_interval = '1h'",
        database.name()
    ));
    // A worker that has connected earlier still has the short interval.
    wait_for_rounds(&mut clock, 2);
    session.run("CREATE EXTENSION sequential_inbox");
    assert_work_is_left(&mut session, &mut clock);
    session.run("UPDATE inbox_worker_status SET installed_at = '2000-01-01'");
    wait_until_done(&mut session);
}

/// docs/backups.md advises this for a long restore.
#[test]
fn g13_it_can_be_turned_off_for_one_database() {
    let (_other, mut clock) = with_extension(shared());
    let (database, mut session) = with_extension(shared());
    let name = database.name();
    wait_for_rounds(&mut session, 1);
    session.run(&format!(
        "ALTER DATABASE {name} SET sequential_inbox.housekeeping = off"
    ));
    // A worker that has connected earlier is still on.
    wait_for_rounds(&mut clock, 2);
    assert_work_is_left(&mut session, &mut clock);
    session.run(&format!(
        "ALTER DATABASE {name} RESET sequential_inbox.housekeeping"
    ));
    wait_until_done(&mut session);
}

#[test]
fn g8_it_waits_longer_after_each_error() {
    let (_database, mut session) = with_extension(shared());
    session.run(
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'broken' USING DETAIL = 'by a test'; END$$;
         CREATE TRIGGER fail BEFORE DELETE ON sequence_instance FOR EACH ROW EXECUTE FUNCTION fail()",
    );
    give_work(&mut session, 1);
    wait_for("three failures", || {
        let has_failed = "SELECT failures >= 3 FROM inbox_settings";
        session.value::<bool>(has_failed, &[]).then_some(())
    });
    let is_noted = "SELECT last_error = 'broken (by a test)' AND next_run_at = last_error_at + '100 ms'::interval * 2 ^ (failures - 1)
                    FROM inbox_settings";
    assert!(session.value::<bool>(is_noted, &[]));
    session.run("DROP TRIGGER fail ON sequence_instance");
    wait_until_done(&mut session);
    wait_for("the failures to be over", || {
        let is_over = "SELECT failures = 0 AND next_run_at IS NULL AND last_error IS NOT NULL FROM inbox_settings";
        session.value::<bool>(is_over, &[]).then_some(())
    });
}

#[test]
fn g8_a_backlog_in_one_database_does_not_starve_the_others() {
    let (_busy, mut busy) = with_extension(shared());
    busy.run(
        "CREATE FUNCTION refill() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
             INSERT INTO public.sequence_instance (name, context_id, state, retain_until) VALUES ('s', gen_random_uuid(), 'CLOSED', '2000-01-01');
             RETURN NULL;
         END$$;
         CREATE TRIGGER refill AFTER DELETE ON sequence_instance FOR EACH ROW EXECUTE FUNCTION refill()",
    );
    give_work(&mut busy, 1000);
    wait_for("the worker to begin", || {
        busy.value::<bool>("SELECT max(id) > 1000 FROM sequence_instance", &[])
            .then_some(())
    });
    let (_other, mut other) = with_extension(shared());
    other.run("TRUNCATE inbox_worker_status"); // as a cleaner of test databases does
    wait_for_rounds(&mut other, 2);
    busy.run("DROP TRIGGER refill ON sequence_instance");
}

#[test]
fn g13_it_does_not_prevent_dropping() {
    let (_other, mut other) = with_extension(shared());
    for _ in 0..2 {
        let (database, mut session) = with_extension(shared());
        wait_for_rounds(&mut session, 1);
        session.run("DROP EXTENSION sequential_inbox; CREATE EXTENSION sequential_inbox");
        wait_for_rounds(&mut session, 1);
        drop(session);
        other.run(&format!("DROP DATABASE {}", database.name()));
    }
    wait_for_rounds(&mut other, 1);
}

#[test]
fn g8_it_warns_if_no_worker_slot_is_free() {
    let builder = Cluster::builder().fsync(false).preload("sequential_inbox");
    // The launcher itself takes the only slot.
    let builder = builder
        .setting("max_worker_processes", "1")
        .setting("max_logical_replication_workers", "0");
    let cluster = builder.start().unwrap();
    let warning = "WARNING:  housekeeping of sequential_inbox found no free background worker slot";
    let warns = |cluster: &Cluster| {
        let log = fs::read_to_string(cluster.log_path()).unwrap();
        log.contains(warning) && log.contains("HINT:  Increase max_worker_processes")
    };
    wait_for("the warning", || warns(&cluster).then_some(()));

    let (_database, mut session) = with_extension(shared());
    wait_for_rounds(&mut session, 2);
    assert!(!warns(shared()));
}

#[test]
fn g8_g13_it_follows_a_reload_and_comes_back() {
    let cluster = start("1d");
    let (one, mut first) = with_extension(&cluster);
    let (two, mut second) = with_extension(&cluster);
    let alter_system = |change: &str| {
        cluster
            .sql("postgres", &format!("ALTER SYSTEM {change}"))
            .unwrap();
        cluster.sql("postgres", "SELECT pg_reload_conf()").unwrap();
    };
    alter_system("SET sequential_inbox.housekeeping_interval = '100ms'");
    wait_for_rounds(&mut first, 1);

    alter_system(&format!(
        "SET sequential_inbox.housekeeping_databases = 'unknown, {}'",
        two.name()
    ));
    wait_for_rounds(&mut second, 2);
    assert_work_is_left(&mut first, &mut second);
    let log = fs::read_to_string(cluster.log_path()).unwrap();
    let warning =
        "WARNING:  sequential_inbox.housekeeping_databases: database \"unknown\" does not exist";
    assert!(log.matches(warning).count() > 1, "each round warns");
    alter_system("RESET sequential_inbox.housekeeping_databases");
    wait_until_done(&mut first);

    // The server can stop while the worker waits for a lock.
    first.run("BEGIN; LOCK TABLE sequence_instance; PREPARE TRANSACTION 'lock'");
    wait_for("the worker to wait for the lock", || {
        let waits = "SELECT EXISTS (SELECT FROM pg_stat_activity
                         WHERE backend_type = 'sequential_inbox worker' AND wait_event_type = 'Lock')";
        second.value::<bool>(waits, &[]).then_some(())
    });
    drop((first, second));
    cluster.restart().unwrap();
    let mut session = Session::new(&one);
    session.run("ROLLBACK PREPARED 'lock'");
    wait_for_rounds(&mut session, 1);

    // The postmaster starts a terminated launcher again.
    session.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'sequential_inbox launcher'");
    wait_for_rounds(&mut session, 2);
}
