//! Packed claims: claims are made, given back and changed, while others pack and merge them all the time.

use std::{
    panic,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use fastrand::Rng;
use inbox_test_support::{Database, cluster, inbox::Session, start_cluster, wait_for};
use postgres::Error;

use crate::editions::in_both_editions;

const MESSAGES: usize = 2_000;
const SESSIONS: usize = 4;
const ACTIONS: usize = 1_000;

/// Does something with a message, and notes in the same transaction whether it is claimed now.
fn act(session: &mut Session, rng: &mut Rng, can_fail: bool) -> Result<(), Error> {
    let id = rng.usize(0..MESSAGES).to_string();
    let (call, note) = match rng.u8(0..100) {
        0..60 => ("inbox_claim('billing', $1)", "VALUES ($1, 1)"),
        60..75 => ("inbox_release('billing', $1)", "VALUES ($1, -1)"),
        75..90 if can_fail => (
            "CASE WHEN inbox_release('billing', $1) THEN inbox_fail('billing', $1, error => 'broken') ELSE false END",
            "SELECT $1, -sum(change) FROM effect WHERE id = $1",
        ),
        _ => (
            "inbox_annotate('billing', $1, '{\"a\": 1}')",
            "SELECT $1, 0",
        ),
    };
    if session.query(&format!("SELECT {call}"), &[&id])?[0].get(0) {
        session.query(&format!("INSERT INTO effect (id, change) {note}"), &[&id])?;
    }
    Ok(())
}

/// Returns an error if the server has ended.
fn work(mut session: Session, mut rng: Rng, isolation: &str) -> Result<(), Error> {
    for _ in 0..ACTIONS {
        session.query(&format!("BEGIN ISOLATION LEVEL {isolation}"), &[])?;
        let is_done = act(&mut session, &mut rng, isolation == "READ COMMITTED");
        let keeps = is_done.is_ok() && rng.u8(0..100) < 90;
        let end = if keeps { "COMMIT" } else { "ROLLBACK" };
        session.query(end, &[])?;
    }
    Ok(())
}

/// Packs or merges up to 500 claims as if each table was full.
fn pack_some(session: &mut Session) -> Result<(), Error> {
    session.query("SELECT inbox_housekeeping(1)", &[])?;
    Ok(())
}

/// Packs and merges until a condition is true.
fn pack_until(session: &mut Session, is_done: &str) {
    while !session.value::<bool>(is_done, &[]) {
        session.run("SELECT inbox_claim('other', gen_random_uuid())");
        pack_some(session).unwrap();
    }
}

/// Packs and merges until it is over. Returns an error if the server has ended.
fn pack(mut session: Session, is_over: &AtomicBool) -> Result<(), Error> {
    while !is_over.load(Ordering::Relaxed) {
        pack_some(&mut session)?;
    }
    Ok(())
}

fn set_up(database: &Database) {
    database.execute(
        "CREATE TABLE effect (id text, change bigint);
         CREATE INDEX ON effect (id);
         UPDATE inbox_setting SET value = '0' WHERE name = 'claim_table_size'",
    );
}

fn check(database: &Database) {
    let wrong = "SELECT count(*) FROM (
            SELECT sum(change) <> CASE WHEN inbox_claim('billing', id) THEN 0 ELSE 1 END AS is_wrong FROM effect GROUP BY id) AS e
        WHERE is_wrong";
    assert_eq!(database.value::<i64>(wrong), 0);
}

fn keeps_every_claim(database: &Database) {
    set_up(database);
    let mut rng = Rng::with_seed(4711);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let packer = scope.spawn(|| pack(Session::new(database), &is_over));
        let workers: Vec<_> = (0..SESSIONS)
            .map(|number| {
                let rng = rng.fork();
                let isolation = if number == 0 {
                    "REPEATABLE READ"
                } else {
                    "READ COMMITTED"
                };
                scope.spawn(move || work(Session::new(database), rng, isolation))
            })
            .collect();
        for worker in workers {
            worker.join().unwrap().unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
        packer.join().unwrap().unwrap();
    });

    pack_until(
        &mut Session::new(database),
        "SELECT count(sources) > 0 FROM inbox_claim_run",
    );
    check(database);
}

#[test]
fn g1_packing_loses_and_doubles_no_claim() {
    in_both_editions(|edition| keeps_every_claim(&edition.database(cluster())));
}

/// Nobody could give back such a claim any more if a consumer that gives up kept a lock.
#[test]
fn a_consumer_that_does_not_wait_leaves_no_lock() {
    let database = Database::new();
    database.execute(
        "INSERT INTO inbox_claim_run (id, state, generation, claimed_from, claimed_to, claims, pages) VALUES (0, 'READY', 0, now(), now(), 1, 1);
         UPDATE inbox_claim_ring SET runs = _inbox_ready_runs();
         SELECT _inbox_write_pages(0, 1, ARRAY(SELECT _inbox_hash(salt, 'billing', 'm') FROM inbox_claim_ring))",
    );
    let mut consumers = [(); SESSIONS].map(|()| Session::new(&database));
    thread::scope(|scope| {
        for consumer in &mut consumers {
            scope.spawn(|| {
                for _ in 0..2 * ACTIONS {
                    consumer.run("SELECT inbox_try_claim('billing', 'm')");
                }
            });
        }
        let mut operator = Session::new(&database);
        operator.run("SET lock_timeout = '10s'");
        for _ in 0..2 * ACTIONS {
            operator.run("BEGIN; SELECT inbox_release('billing', 'm'); ROLLBACK");
        }
    });
    let locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
    assert_eq!(database.value::<i64>(locks), 0);
}

#[test]
fn g1_g13_a_server_that_is_killed_while_it_packs_or_merges_loses_and_doubles_no_claim() {
    let cluster = start_cluster();
    let database = Database::on(&cluster);
    set_up(&database);
    let mut rng = Rng::with_seed(4711);
    for round in 0..6 {
        // So many claims take several steps.
        database.execute(&format!(
            "WITH message AS (SELECT array_agg(format('{round}/%s', i)) AS ids FROM generate_series(1, 1500) AS i)
             INSERT INTO effect SELECT id, 1 FROM message, unnest(ids, inbox_claim_batch('billing', ids)) AS m (id, is_claimed)
             WHERE is_claimed"
        ));
        let is_half_done = [
            "SELECT count(packed_to) > 0 FROM inbox_claim_ring",
            "SELECT count(*) > 0 FROM inbox_claim_run WHERE merged > 0 AND state = 'MERGING'",
        ][round % 2];
        let mut session = Session::new(&database);
        pack_until(&mut session, is_half_done);
        // Nobody connects while the server ends.
        let workers = [(); SESSIONS].map(|()| Session::new(&database));
        thread::scope(|scope| {
            scope.spawn(|| pack(session, &AtomicBool::new(false)));
            for worker in workers {
                let rng = rng.fork();
                scope.spawn(|| work(worker, rng, "READ COMMITTED"));
            }
            let is_packing = "SELECT count(*) > 0 FROM pg_stat_activity WHERE state = 'active' AND query ~ '^SELECT inbox_housekeeping'";
            let is_seen = panic::catch_unwind(|| {
                wait_for("the next step", || {
                    database.value::<bool>(is_packing).then_some(())
                });
            });
            cluster.stop_immediate().unwrap(); // this also ends the threads
            is_seen.unwrap();
        });
        cluster.start().unwrap();
    }
    check(&database);
}
