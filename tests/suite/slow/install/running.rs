//! An upgrade of an inbox that is in use, and an installation at the start of a service (G13).

use std::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    thread,
};

use inbox_test_support::{
    Database,
    inbox::{Session, blocked, server_error, sqlstate},
    releases::INBOX_SQL,
    wait_for,
};
use postgres::{Client, Error};

use crate::installing::{EXTENSION, installed, latest, lines, released_extensions, released_files};

const DECLARE: &str = "SELECT inbox_declare_sequence('line', ordering => 'arrival')";
/// What the clients' `install` sends.
const AT_THE_START: &str = "SET inbox_install.keep_newer = on";

/// A dump holds such locks for as long as it runs.
fn dumping(database: &Database) -> Session {
    let mut dump = Session::new(database);
    dump.run("BEGIN; LOCK sequence_type, sequenced_message IN ACCESS SHARE MODE");
    dump
}

#[test]
fn g13_an_upgrade_gives_up_behind_a_dump_and_lets_consumers_go_on() {
    for release in latest() {
        let database = installed(&format!("{}; {DECLARE}", release.install));
        let [mut upgrader, mut consumer] = [(); 2].map(|()| Session::new(&database));
        thread::scope(|scope| {
            let mut dump = dumping(&database);
            let upgrade = |it: &mut Session| sqlstate(it.query(release.upgrade, &[]));
            let upgrade = blocked(scope, &database, &mut upgrader, upgrade);
            consumer.run("SET lock_timeout = '100s'; SELECT inbox_put('line', 'm', 'c', 'x')");
            assert_eq!(upgrade.join().unwrap(), "55P03");
            dump.rollback();
        });
        upgrader.run(&format!("BEGIN; {}", release.upgrade));
        assert_eq!(upgrader.value::<String>("SHOW lock_timeout", &[]), "0");
        upgrader.commit();
    }
}

/// The upgrade from 0.8.0 replaces a sequence, after it has locked all tables.
#[test]
fn g13_an_upgrade_gives_up_behind_a_reader_of_sequences() {
    let releases = released_extensions().chain(released_files(INBOX_SQL));
    for release in releases.filter(|it| it.version == "0.8.0") {
        let database = installed(&release.install);
        let [mut upgrader, mut reader] = [(); 2].map(|()| Session::new(&database));
        reader.run("BEGIN; TABLE pg_sequences");
        upgrader.run("SET statement_timeout = '100s'");
        assert_eq!(sqlstate(upgrader.query(release.upgrade, &[])), "55P03");
    }
}

/// Clients count a failed take as an attempt. Each session has made its call before, so it waits inside cached plans.
#[test]
fn g13_no_call_fails_because_it_has_waited_for_inbox_sql() {
    const CALLS: [&str; 15] = [
        "inbox_take('plain', '#', NULL, 'x'), inbox_done()",
        "inbox_take('line', '#', '#', 'x'), inbox_done()",
        "inbox_take_batch('line', '{#}', '{#}', '{x}'), inbox_done()",
        "inbox_put('line', '#', '#', 'x')",
        "inbox_postpone('line', '#', '#', 'x', delay => '0')",
        "inbox_record_failure('line', '#', '#', 'x')",
        "inbox_claim('plain', '#')",
        "inbox_claim('line', '#', inbox_sequence('line', '#'))",
        "inbox_fail('plain', '#', payload => 'x')",
        "inbox_fail('line', '#', inbox_sequence('line', '#'), payload => 'x')",
        "inbox_fail_attempt('line', '#', '#', 'x', 'failed')",
        "inbox_receive('line', '#', '#', 'x')",
        "inbox_next(consumers => '{plain}')",
        "inbox_poll('line')",
        "inbox_housekeeping()",
    ];
    let [_, release] = latest();
    let database = installed(&format!("{}; {DECLARE}", release.install));
    let call = |number: usize, id: &str| {
        format!("SELECT {}", CALLS[number]).replace('#', &format!("{id}-{number}"))
    };
    let mut sessions = CALLS.map(|_| Session::new(&database));
    for (number, session) in sessions.iter_mut().enumerate() {
        session.run(&call(number, "before"));
    }
    // The last release calls none of those that are left out. It has them only for the upgrade from the one before it.
    // Only a declaration calls the last two. If it has waited for the upgrade, it must fail, and not apply its old rules.
    let functions =
        "SELECT oid || ' ' || proname FROM pg_proc WHERE pronamespace = 'inbox'::regnamespace
         AND proname !~ '^_inbox_(ordinary_(path|plain|in_order|arrival|position)|warn_of_missing_context|adopt_strays|claimed_keys)$'";
    let before = lines(&database, functions);
    thread::scope(|scope| {
        let mut upgrader = Session::new(&database);
        upgrader.run(&format!("BEGIN; {}", release.upgrade));
        for (number, session) in sessions.iter_mut().enumerate() {
            let call = call(number, "during");
            blocked(scope, &database, session, move |it| it.run(&call));
        }
        upgrader.commit();
    });
    let dropped = &before - &lines(&database, functions);
    assert!(dropped.is_empty(), "a call may be running {dropped:?}");
}

/// The put waits for the upgrade, which waits for the handler, which waits for its put.
#[test]
fn g13_an_upgrade_says_to_stop_handlers_that_put_on_a_second_connection() {
    for release in latest() {
        let database = installed(&release.install);
        let [mut handler, mut second, mut upgrader] = [(); 3].map(|()| Session::new(&database));
        handler.run("BEGIN; SELECT inbox_take('billing', 'm', NULL, 'x')");
        thread::scope(|scope| {
            let upgrade = |it: &mut Session| it.query(release.upgrade, &[]).unwrap_err();
            let upgrade = blocked(scope, &database, &mut upgrader, upgrade);
            second.run("SELECT inbox_put('mail', 'm', NULL, 'x')");
            let error = upgrade.join().unwrap();
            let hint = server_error(&error).hint().unwrap();
            assert!(hint.starts_with("Stop consumers whose handlers"), "{hint}");
        });
        handler.run("SELECT inbox_done(); COMMIT");
    }
}

#[test]
fn g13_an_upgrade_waits_for_as_long_as_its_own_lock_timeout() {
    for release in latest() {
        let database = installed(&release.install);
        let mut upgrader = Session::new(&database);
        upgrader.run("SET lock_timeout = '1h'");
        let has_waited = format!(
            "SELECT EXISTS (SELECT FROM pg_locks WHERE pid = {} AND waitstart < now() - interval '6 s')",
            upgrader.pid()
        );
        thread::scope(|scope| {
            let mut dump = dumping(&database);
            let upgrade = blocked(scope, &database, &mut upgrader, |it| {
                it.run(release.upgrade);
            });
            wait_for("the upgrade to wait longer than by default", || {
                assert!(!upgrade.is_finished(), "it has given up");
                database.value::<bool>(&has_waited).then_some(())
            });
            dump.rollback();
        });
    }
}

/// The reader holds a late table, and waits for an early one that the upgrade has.
#[test]
fn g13_an_upgrade_lets_go_instead_of_deadlocking() {
    for release in latest() {
        let database = installed(&release.install);
        let [mut upgrader, mut reader, mut between] = [(); 3].map(|()| Session::new(&database));
        for session in [&mut upgrader, &mut reader] {
            session.run("SET lock_timeout = '100s'; SET deadlock_timeout = '1h'");
        }
        reader.run("BEGIN; TABLE sequenced_message");
        between.run("BEGIN; TABLE inbox_packed_0");
        thread::scope(|scope| {
            blocked(scope, &database, &mut upgrader, |it| {
                it.run(release.upgrade)
            });
            let read = |it: &mut Session| it.run("TABLE sequence_type; COMMIT");
            blocked(scope, &database, &mut reader, read);
            between.rollback();
        });
    }
}

/// Its time would grow with the backlog, and consumers wait meanwhile.
#[test]
fn g13_an_upgrade_from_the_latest_release_reads_no_stored_message() {
    for release in latest() {
        let database = installed(&format!("{}; {DECLARE}", release.install));
        database.execute("SELECT inbox_put('line', 'm' || n, 'c' || n % 10, 'x') FROM generate_series(1, 100) AS n");
        let mut upgrader = Session::new(&database);
        upgrader.run(&format!("BEGIN; {}", release.upgrade));
        let read = "SELECT sum(seq_tup_read + idx_tup_fetch)::bigint FROM pg_stat_xact_user_tables
                    WHERE relname IN ('sequenced_message', 'sequential_inbox_idempotence')";
        assert_eq!(upgrader.value::<i64>(read, &[]), 0);
        let scans = "SELECT seq_scan + idx_scan FROM pg_stat_xact_user_tables WHERE relname = 'sequence_instance'";
        assert_eq!(upgrader.value::<i64>(scans, &[]), 0);
        upgrader.commit();
    }
}

fn install_as_consumer(install: &str) -> Result<(), Error> {
    let database = installed(&format!("{install}; SELECT inbox_grant('app', 'consumer')"));
    let mut session = database.observer();
    session.batch_execute(&format!("SET ROLE app; {AT_THE_START}; {INBOX_SQL}"))
}

#[test]
fn a_consumer_may_install_what_is_there_and_learns_who_must_upgrade() {
    for install in [EXTENSION, INBOX_SQL] {
        install_as_consumer(install).unwrap();
    }
    for (release, who) in latest().iter().zip(["a superuser", "the role postgres"]) {
        let error = install_as_consumer(&release.install).unwrap_err();
        let message = server_error(&error).message();
        let expected = format!("version {}, and only {who} can upgrade it", release.version);
        assert!(message.ends_with(&expected), "{message}");
    }
}

/// Processes a message as a client does (W1, W6, W10). Every seventh fails once.
fn process(client: &mut Client, id: &str, context: &str, is_first: bool) -> Result<(), Error> {
    let message = format!("'line', '{id}', '{context}', 'x'");
    let mut transaction = client.transaction()?;
    let Ok(taken) = transaction.query_one(&format!("SELECT inbox_take({message})"), &[]) else {
        drop(transaction);
        return client.batch_execute(&format!("SELECT inbox_postpone({message}, delay => '0')"));
    };
    if taken.get(0) {
        if is_first && id.parse::<u32>().unwrap() % 7 == 0 {
            drop(transaction);
            let fail = format!("SELECT inbox_record_failure({message}, backoff => '0')");
            return client.batch_execute(&fail);
        }
        transaction.batch_execute(&format!(
            "INSERT INTO effect (id, context) VALUES ({id}, '{context}'); SELECT pg_sleep(0.1); SELECT inbox_done()"
        ))?;
    }
    transaction.commit()
}

fn work(client: &mut Client) -> Result<(), Error> {
    let poll = "SELECT id, context FROM inbox_poll('line', 1, lease => '2 s', backoff => '0')";
    for row in client.query(poll, &[])? {
        process(client, row.get(0), row.get(1), false)?;
    }
    client.batch_execute("SELECT pg_sleep(0.01)")
}

/// Handlers overlap, so there is no moment without a lock. An operator reads a view meanwhile.
#[test]
fn g13_inbox_sql_upgrades_while_consumers_run() {
    let [_, release] = latest();
    let database = &installed(&format!(
        "{}; {DECLARE}; CREATE TABLE effect (entry serial, id integer, context text)",
        release.install
    ));
    let (sent, is_over) = (&AtomicU32::new(0), &AtomicBool::new(false));
    let go_on = || {
        let enough = sent.load(Relaxed) + 30;
        wait_for("traffic", || (sent.load(Relaxed) > enough).then_some(()));
    };
    let repeat = |mut step: Box<dyn FnMut(&mut Client)>| {
        let client = &mut database.observer();
        while !is_over.load(Relaxed) {
            step(client);
        }
    };
    let upgraded = thread::scope(|scope| {
        for context in ["a", "b", "c"] {
            scope.spawn(move || {
                repeat(Box::new(move |client| {
                    let id = sent.fetch_add(1, Relaxed).to_string();
                    wait_for("an outcome", || process(client, &id, context, true).ok());
                    client.batch_execute("SELECT pg_sleep(0.1)").unwrap();
                }));
            });
            scope.spawn(move || repeat(Box::new(|client| drop(work(client)))));
        }
        let look = "SELECT count(*), pg_sleep(0.05) FROM inbox_messages";
        scope.spawn(move || repeat(Box::new(|client| drop(client.batch_execute(look)))));
        let upgrade = scope.spawn(|| {
            go_on();
            database.execute(&format!("SET lock_timeout = '100s'; {INBOX_SQL}"));
            go_on();
        });
        let upgraded = upgrade.join();
        is_over.store(true, Relaxed);
        upgraded
    });
    upgraded.unwrap();

    let client = &mut database.observer();
    wait_for("the stored messages to run", || {
        work(client).unwrap();
        let is_empty = "SELECT NOT EXISTS (SELECT FROM inbox_messages)";
        database.value::<bool>(is_empty).then_some(())
    });
    let effects = "SELECT array_agg(id ORDER BY id) FROM effect";
    let all: Vec<_> = (0..).take(sent.load(Relaxed) as usize).collect();
    assert_eq!(database.value::<Vec<i32>>(effects), all);
    let overtaken = "SELECT count(*) FROM effect a JOIN effect b USING (context) WHERE a.id < b.id AND a.entry > b.entry";
    assert_eq!(database.value::<i64>(overtaken), 0);
}
