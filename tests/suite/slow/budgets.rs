//! What a call may cost, in counts that do not depend on the machine: statements, transaction ids and multixacts.

use std::sync::{Mutex, OnceLock, PoisonError};

use inbox_test_support::{Database, inbox::Session};
use throwaway_cluster::Cluster;

use crate::editions::{Edition, in_both_editions};

const SET_UP: &str = r#"
CREATE EXTENSION pg_stat_statements;
SELECT inbox_declare_sequence('arrival', ordering => 'arrival');
SELECT inbox_declare_sequence('position', ordering => 'position');
SELECT inbox_declare_sequence('conditions', messages => '[{"type": "conditions"}, {"type": "last"}]');
SELECT inbox_declare_sequence('queue', ordering => 'arrival')"#;

const CONSUMERS: [&str; 4] = ["plain", "arrival", "position", "conditions"];

/// Runs `test` alone on a server, and fails with all that it has found over budget.
fn measure(edition: Edition, test: impl Fn(&Database, &mut Vec<String>)) {
    static CLUSTER: OnceLock<Cluster> = OnceLock::new();
    /// Transaction ids belong to the whole server, so only one test can use it.
    static SERVER: Mutex<()> = Mutex::new(());
    let _alone = SERVER.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = CLUSTER.get_or_init(|| {
        let builder = Cluster::builder()
            .fsync(false)
            .preload("pg_stat_statements");
        let builder = builder.setting("pg_stat_statements.track", "all");
        builder.setting("autovacuum", "off").start().unwrap()
    });
    let database = edition.database(cluster);
    database.execute(SET_UP);
    let mut excess = Vec::new();
    test(&database, &mut excess);
    assert!(excess.is_empty(), "{excess:#?}");
}

fn check(excess: &mut Vec<String>, what: &str, used: i64, budget: i64) {
    println!("{what}: {used}");
    if used > budget {
        excess.push(format!("{what}: {used}, at most {budget}"));
    }
}

/// The arguments for message number `n` of a context.
fn message(consumer: &str, context: &str, n: usize) -> String {
    let id = format!("'{consumer}', '{context}-{n}'");
    match consumer {
        "plain" => format!("{id}, NULL, 'p'"),
        _ => format!("{id}, '{context}', 'p', \"position\" => {n}"),
    }
}

/// Takes a message, and leaves the transaction open.
fn take(session: &mut Session, level: &str, message: &str) {
    session.run(&format!("BEGIN ISOLATION LEVEL {level}"));
    assert!(
        session.value::<bool>(&format!("SELECT inbox_take({message})"), &[]),
        "{message}"
    );
}

fn process(session: &mut Session, message: &str) {
    take(session, "READ COMMITTED", message);
    session.run("SELECT inbox_done(); COMMIT");
}

/// Returns how much `work` raises a counter.
fn growth(session: &mut Session, counter: &str, work: impl FnOnce(&mut Session)) -> i64 {
    let before: i64 = session.value(counter, &[]);
    work(session);
    session.value::<i64>(counter, &[]) - before
}

/// Since PostgreSQL 18, the DECLARE of the commit guard has a second entry with the same text, for its query.
const NESTED_STATEMENTS: &str = "SELECT coalesce(sum(calls), 0)::bigint FROM (
    SELECT max(calls) AS calls FROM pg_stat_statements WHERE NOT toplevel
    GROUP BY dbid, userid, CASE WHEN NOT query ^@ 'DECLARE inbox_commit_guard ' THEN queryid END) AS statement";
const TRANSACTION_IDS: &str = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint";
const MULTIXACTS: &str = "SELECT mxid_age('1')::bigint";

#[test]
fn a_warm_session_runs_few_statements() {
    in_both_editions(|edition| {
        measure(edition, |database, excess| {
            let session = &mut Session::new(database);
            for (consumer, budgets) in [
                ("plain", [2, 8]),
                ("arrival", [2, 9]),
                ("position", [4, 13]),
            ] {
                (1..10).for_each(|n| process(session, &message(consumer, "c", n)));
                let used = growth(session, NESTED_STATEMENTS, |it| {
                    process(it, &message(consumer, "c", 10))
                });
                assert!(used > 0, "the guard is not counted");
                check(
                    excess,
                    &format!("take, {consumer}"),
                    used,
                    budgets[edition as usize],
                );
            }
            let put = |session: &mut Session, context: &str, n| {
                assert!(session.value::<bool>(
                    &format!("SELECT inbox_put({})", message("queue", context, n)),
                    &[]
                ));
            };
            (1..10).for_each(|n| put(session, "c", n));
            for (what, context) in [("put, behind others", "c"), ("put, new context", "d")] {
                let used = growth(session, NESTED_STATEMENTS, |it| put(it, context, 10));
                check(excess, what, used, [20, 24][edition as usize]);
            }
        });
    });
}

#[test]
fn a_take_of_a_new_message_uses_one_transaction_id() {
    in_both_editions(|edition| {
        measure(edition, |database, excess| {
            let session = &mut Session::new(database);
            for consumer in CONSUMERS {
                for n in 1..=2 {
                    let used = growth(session, TRANSACTION_IDS, |it| {
                        process(it, &message(consumer, "c", n))
                    });
                    assert!(used > 0);
                    check(excess, &format!("{consumer}, message {n}"), used, 1);
                }
            }
        });
    });
}

/// A session caches 64 ids of subtransactions. With more, every snapshot on the server gets slower.
#[test]
fn a_call_with_100_messages_uses_at_most_8_transaction_ids() {
    in_both_editions(|edition| {
        measure(edition, |database, excess| {
            let session = &mut Session::new(database);
            let mut measure = |session: &mut Session, what: String, level: &str, call: &str| {
                let run = |it: &mut Session| {
                    it.run(&format!("BEGIN ISOLATION LEVEL {level}; {call}; ROLLBACK"))
                };
                check(
                    excess,
                    &format!("{what}, {level}"),
                    growth(session, TRANSACTION_IDS, run),
                    8,
                );
            };
            for consumer in CONSUMERS {
                let context = if consumer == "plain" {
                    "NULL::text"
                } else {
                    "'c' || n"
                };
                for function in ["take", "put"] {
                    let batch = |last: usize| {
                        format!(
                        "SELECT inbox_{function}_batch('{consumer}', array_agg('m' || n), array_agg({context}),
                             array_agg('p'::bytea), positions => array_agg(1::bigint))
                         FROM (SELECT least(generate_series(1, 100), {last})) AS m (n)"
                    )
                    };
                    let what = format!("{function}, {consumer}");
                    measure(session, what.clone(), "READ COMMITTED", &batch(100));
                    measure(session, what.clone(), "REPEATABLE READ", &batch(100));
                    let one_context = batch(99)
                        .replace("'c' || n", "'c'::text")
                        .replace("1::bigint", "n::bigint");
                    measure(
                        session,
                        format!("{what}, a repeated id"),
                        "READ COMMITTED",
                        &one_context,
                    );
                }
                session.run(&format!(
                "SELECT inbox_record_failure('{consumer}', 'm' || n, {context}, 'p', \"position\" => 1, backoff => '0')
                 FROM generate_series(1, 100) AS n"
            ));
                let poll = format!(
                    "DO $$ BEGIN ASSERT (SELECT count(*) FROM inbox_poll('{consumer}')) = 100; END $$"
                );
                measure(
                    session,
                    format!("poll of retries, {consumer}"),
                    "READ COMMITTED",
                    &poll,
                );
            }
        });
    });
}

/// Two transactions that share the lock of a row create one.
#[test]
fn a_take_at_repeatable_read_creates_no_multixact() {
    in_both_editions(|edition| {
        measure(edition, |database, excess| {
            let [open, session] = &mut [(); 2].map(|()| Session::new(database));
            for consumer in CONSUMERS {
                take(open, "REPEATABLE READ", &message(consumer, "open", 1));
                let used = growth(session, MULTIXACTS, |session| {
                    for n in 1..=10 {
                        take(session, "REPEATABLE READ", &message(consumer, "c", n));
                        session.run("SELECT inbox_done(); COMMIT");
                    }
                });
                open.rollback();
                check(excess, &format!("10 takes, {consumer}"), used, 0);
            }
        });
    });
}
