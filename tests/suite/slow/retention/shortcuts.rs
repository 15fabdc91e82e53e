//! The names of a run and the fingerprints of a page spare a new message the hashes, and never change a result.

use inbox_test_support::{Database, cluster, inbox::Session};

use super::{IS_MERGED, Inbox, claim_range, forgotten};
use crate::editions::in_both_editions;

/// Returns how many blocks of runs these statements visit: with fingerprints, and with hashes in TOAST.
fn blocks(session: &mut Session, statements: &str) -> [i64; 2] {
    let visited = "SELECT ARRAY[sum(pg_stat_get_xact_blocks_fetched(oid)), sum(pg_stat_get_xact_blocks_fetched(reltoastrelid))]::bigint[]
        FROM pg_class WHERE relname ~ '^inbox_packed_[0-9]+$'";
    session.run("BEGIN");
    let before: Vec<i64> = session.value(visited, &[]);
    session.run(statements);
    let after: Vec<i64> = session.value(visited, &[]);
    session.rollback();
    [0, 1].map(|kind| after[kind] - before[kind])
}

#[test]
fn a_new_message_reads_one_block_of_each_run_with_its_name_and_seldom_a_hash() {
    let singly = |name: &str, first: i32| {
        format!(
            "SELECT inbox_take('{name}', n::text, n::text, '') FROM generate_series({first}, {first} + 399) AS n"
        )
    };
    let as_batch = |name: &str, first: i32| {
        format!(
            "SELECT inbox_take_batch('{name}', array_agg(n::text), array_agg(n::text), array_agg(''::bytea))
             FROM generate_series({first}, {first} + 399) AS n"
        )
    };
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        database.execute("SELECT inbox_declare_sequence(unnest('{stock,newcomer}'::text[]), ordering => 'arrival')");
        let mut inbox = Inbox::new(&database);
        for first in [0, 400, 800] {
            inbox.session.run(&format!(
                "{}; SELECT inbox_done()",
                as_batch("stock", first)
            ));
            inbox.rotate();
        }
        inbox.fill(1);
        let runs: i64 =
            database.value("SELECT count(*) FROM inbox_claim_run WHERE state = 'READY'");
        assert_eq!(runs, 2);
        for take in [singly, as_batch] {
            let [pages, hashes] = blocks(&mut inbox.session, &take("stock", 5000));
            assert!((runs..=400 * runs).contains(&pages), "{pages} pages");
            assert!(
                hashes < 50,
                "{hashes} blocks of hashes, instead of about 10"
            );
            assert_eq!(blocks(&mut inbox.session, &take("newcomer", 0)), [0, 0]);
            let [_, hashes] = blocks(&mut inbox.session, &take("stock", 0));
            assert!(hashes >= 400, "only the hashes can tell a duplicate");
        }
    });
}

#[test]
fn a_merge_and_a_check_fetch_whole_pages_from_toast() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.fill(5);
    for call in ["SELECT _inbox_merge_runs(5000)", "SELECT inbox_check()"] {
        let [_, hashes] = blocks(&mut inbox.session, call);
        assert!((3..100).contains(&hashes), "{call}: {hashes} blocks");
    }
}

#[test]
fn a_packed_claim_takes_17_bytes_of_which_lookups_need_less_than_3() {
    let database = Database::new();
    database.execute(
        "SELECT _inbox_write_pages(0, 150000 / _inbox_page_size(), ARRAY(
             SELECT substring(sha256(int4send(n)) FOR 12) FROM generate_series(1, 150000) AS n))",
    );
    let [all, rows] = ["pg_total_relation_size", "pg_relation_size"].map(|size| {
        database.value::<f64>(&format!("SELECT {size}('inbox_packed_0') / 150000::float8"))
    });
    assert!(all <= 17.0 && rows < 2.6, "{all} and {rows} bytes");
}

#[test]
fn g1_the_extension_needs_the_index_only_for_pages_that_have_moved() {
    let database = Database::new();
    let mut inbox = Inbox::new(&database);
    inbox.claim(9000);
    while !inbox.is("SELECT count(*) = 0 FROM inbox_claims WHERE id1 = 'billing'") {
        inbox
            .session
            .run("SELECT inbox_claim('other', gen_random_uuid())");
        inbox.session.run("SELECT inbox_housekeeping()");
    }
    let scans = "SELECT pg_stat_get_xact_numscans('inbox_packed_0_pkey'::regclass)";
    for has_moved in [false, true] {
        let mut session = Session::new(&database);
        session.run("BEGIN");
        assert_eq!(claim_range(&mut session, 1, 9100), 100);
        assert_eq!(session.value::<i64>(scans, &[]) > 0, has_moved);
        session.rollback();
        session.run("UPDATE inbox_packed_0 SET page = page WHERE page = 3");
        session.run("VACUUM FULL inbox_packed_0");
    }
}

#[test]
fn g1_the_extension_decodes_the_names_of_a_run_again_only_if_its_row_has_changed() {
    const OTHERS: &str =
        "UPDATE inbox_claim_run SET names = ARRAY(SELECT md5(generate_series(1, 199)::text))";
    const ADD: &str = "UPDATE inbox_claim_run SET names = names || '{billing}'";
    let database = Database::new();
    Inbox::new(&database).fill(3);
    let session = &mut Session::new(&database);
    let is_new = |session: &mut Session, id: &str| -> bool {
        session.value("SELECT inbox_claim('billing', $1::text)", &[&id])
    };
    // A run that does not list the name is not searched, so the result shows which list the session has used.
    database.execute(OTHERS);
    session.run("BEGIN");
    assert!(is_new(session, "1"));
    database.execute(ADD);
    assert!(!is_new(session, "2"));

    let toast = "SELECT pg_stat_get_xact_blocks_fetched(reltoastrelid) FROM pg_class WHERE relname = 'inbox_claim_run'";
    let blocks: i64 = session.value(toast, &[]);
    assert!(blocks > 0);
    assert!(is_new(session, "new"));
    assert_eq!(session.value::<i64>(toast, &[]), blocks);

    // Both of these versions have the same transaction id.
    session.run(OTHERS);
    assert!(is_new(session, "3"));
    session.run(ADD);
    assert!(!is_new(session, "4"));
    session.rollback();
}

#[test]
fn g1_a_matching_fingerprint_makes_no_duplicate() {
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        let mut inbox = Inbox::new(&database);
        inbox.fill(3);
        inbox.session.run(
            "UPDATE inbox_packed_0 SET fingerprints = fingerprints || (
                 SELECT string_agg(_inbox_fingerprint(_inbox_hash(salt, 'billing', n::text)), '')
                 FROM inbox_claim_ring, generate_series(5000, 5010) AS n)",
        );
        assert!(inbox.is("SELECT inbox_claim('billing', '5000')"));
        assert_eq!(claim_range(&mut inbox.session, 5001, 5010), 10);
    });
}

#[test]
fn g1_a_match_across_two_fingerprints_reads_no_hash_and_hides_no_claim() {
    // aabb only spans two fingerprints. ccdd and eeee do so before their real place.
    const HASHES: &str = "ARRAY(
        SELECT int8send(n) || decode('0000' || coalesce(('{01aa,bb02,03cc,dd04,ccdd,05ee,eeee}'::text[])[n], 'ffff'), 'hex')
        FROM generate_series(1, 470::bigint) AS n)";
    let database = Database::new();
    database.execute(&format!("SELECT _inbox_write_pages(0, 1, {HASHES})"));
    for copies in [1, 2] {
        let search = format!("_inbox_search_run(0, 1, array_fill(hash, ARRAY[{copies}]))");
        let found = format!("SELECT sum(cardinality({search})) FROM unnest({HASHES}) AS hash");
        assert_eq!(database.value::<i64>(&found), 470 * copies);
        let new = format!("SELECT {search} FROM decode(lpad('aabb', 24, '0'), 'hex') AS hash");
        let [_, hashes] = blocks(&mut Session::new(&database), &new);
        assert_eq!(hashes, 0);
    }
}

#[test]
fn g1_a_merged_run_has_all_names_or_is_searched_for_any() {
    in_both_editions(|edition| {
        // The last is too many for a new run, and the one before for a merged run.
        for (names, listed) in [(2, Some(7)), (80, None), (250, None)] {
            let database = edition.database(cluster());
            let mut inbox = Inbox::new(&database);
            let claim = |table: i32| {
                format!(
                    "SELECT bool_or(inbox_claim('{table}/' || n, 'm')) FROM generate_series(1, {names}) AS n"
                )
            };
            for table in 0..5 {
                assert!(inbox.is(&claim(table)));
                inbox.claim(1);
                inbox.rotate();
            }
            inbox.step_until(IS_MERGED);
            let merged = "SELECT cardinality(names) FROM inbox_claim_run WHERE state = 'READY'";
            assert_eq!(database.value::<Option<i32>>(merged), listed);
            assert!(
                !(0..3).any(|table| inbox.is(&claim(table))),
                "{names} names"
            );
            assert_eq!(forgotten(&database, inbox.messages), 0);
        }
    });
}

#[test]
fn g1_a_consumer_that_was_plain_keeps_its_packed_claims_and_a_new_one_has_no_former_name() {
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        let mut inbox = Inbox::new(&database);
        inbox
            .session
            .run("SELECT inbox_claim(unnest('{stream,typed}'::text[]), 'old')");
        inbox.fill(3);
        assert!(inbox.is("SELECT count(*) = 0 FROM inbox_claims WHERE id2 = 'old'"));
        for (names, former) in [("names", "{typed}"), ("NULL", "{new,typed}")] {
            for level in ["READ COMMITTED", "REPEATABLE READ"] {
                let session = &mut inbox.session;
                session.run(&format!(
                    r#"BEGIN ISOLATION LEVEL {level};
                    UPDATE inbox_claim_run SET names = {names};
                    SELECT inbox_declare_sequence('stream', ordering => 'arrival');
                    SELECT inbox_declare_sequence('typed', messages => '[{{"type": "a"}}]', ordering => 'arrival');
                    SELECT inbox_declare_sequence('new', messages => '[{{"type": "b"}}]', ordering => 'arrival')"#
                ));
                let noted = "SELECT array_agg(sequence_name ORDER BY sequence_name)::text FROM sequence_former_type";
                assert_eq!(session.value::<String>(noted, &[]), former);
                let takes = "SELECT ARRAY[inbox_take('stream', 'old', 'c', ''), inbox_take('typed', 'old', 'c', '', 'a')]
                    || inbox_take_batch('stream', '{old,new}'::text[], '{c,d}'::text[], '{x,x}'::bytea[])";
                let taken: Vec<bool> = session.value(takes, &[]);
                assert_eq!(taken, [false, false, false, true], "{names}, {level}");
                session.rollback();
            }
        }
    });
}
