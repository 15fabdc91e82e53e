//! What a page reads does not grow with the history of the inbox.

use inbox_test_support::{Database, wait_for};

use crate::{Console, cluster};

const FINISHED: &str = include_str!("../../../tests/support/finished.sql");

/// A message in each state that a page explains, in both sequences and a plain consumer.
const STUCK: &str = "
    SELECT inbox_put('order', 'early', 'waiting', '', type => 'paid'),
        inbox_record_failure('order', 'refused', 'failed', '', type => 'placed', max_attempts => 1),
        inbox_put('order', 'behind', 'failed', '', type => 'paid'),
        inbox_claim('placed', 'bare', inbox_sequence('order', 'claimed')),
        inbox_put('order', 'after', 'claimed', '', type => 'paid'),
        inbox_put('account', 'second', 'gap', '', \"position\" => 2),
        inbox_record_failure('order', '', 'invalid', '', type => 'paid'),
        inbox_claim('mail', 'sent'), inbox_fail('mail', 'bounced', payload => '')";

/// These count all stored messages.
const LISTS: [&str; 5] = [
    "/",
    "/messages",
    "/messages?status=dead",
    "/messages?status=waiting&name=order",
    "/messages?search=mistyped",
];

/// All other pages. A search for a text has a test of its own.
const LOOKUPS: &str = "
    SELECT ARRAY(
        SELECT '/contexts/' || id FROM sequence_instance
        UNION ALL SELECT '/contexts?search=' || unnest('{tidy, orphan, account, early, bare, invalid, sent}'::text[])
        UNION ALL SELECT '/messages?search=' || unnest('{orphan, bounced}'::text[])
        UNION ALL SELECT '/messages/' || id FROM inbox_messages WHERE idempotence_id IN ('orphan', 'after')
        UNION ALL SELECT format('/messages/%s/error', id) FROM inbox_messages WHERE idempotence_id = 'orphan'
            AND message_type = 'paid'
        UNION ALL SELECT '/healthz')";

/// Autovacuum would add to the counts.
pub fn database() -> Database {
    let database = Database::on(cluster());
    database.execute(
        "ALTER TABLE sequence_instance SET (autovacuum_enabled = off);
         ALTER TABLE sequenced_message SET (autovacuum_enabled = off);
         ALTER TABLE sequential_inbox_idempotence SET (autovacuum_enabled = off)",
    );
    database
}

/// Returns how many blocks of the tables with a history, and of their indexes, each page reads.
pub fn blocks(database: &Database, paths: &[String]) -> Vec<i64> {
    // A session reports what it has read when it ends.
    const TOTAL: &str = "
        SELECT CASE WHEN NOT EXISTS (
            SELECT FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid())
        THEN (SELECT sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read)::bigint
            FROM pg_statio_user_tables
            WHERE relname IN ('sequence_instance', 'sequenced_message', 'sequential_inbox_idempotence')) END";
    let mut observer = database.observer();
    let mut total = || -> i64 {
        wait_for("the statistics", || {
            observer.query_one(TOTAL, &[]).unwrap().get(0)
        })
    };
    let count = |path: &String| {
        let before = total();
        let (status, page) = Console::new(database, &["--show-payloads"]).get(path);
        assert!([200, 303].contains(&status), "{path}: {page}");
        total() - before
    };
    paths.iter().map(count).collect()
}

fn add(database: &Database, kinds: &[&str], count: usize) {
    for kind in kinds {
        database.execute(&format!("CALL add_finished('{kind}', {count})"));
    }
    while database.value("SELECT more FROM inbox_housekeeping()") {}
    database.execute(
        "VACUUM ANALYZE sequence_instance, sequenced_message, sequential_inbox_idempotence",
    );
}

/// Compares the pages with so many finished contexts of each kind, and with ten times as many.
fn assert_constant(kinds: &[&str], count: usize, lists: &[&str]) {
    let database = database();
    database.execute(FINISHED);
    database.execute(STUCK);
    let mut paths: Vec<String> = database.value(LOOKUPS);
    paths.extend(lists.iter().map(ToString::to_string));
    let [few, many] = [count, 9 * count].map(|count| {
        add(&database, kinds, count);
        blocks(&database, &paths)
    });
    assert!(few.iter().sum::<i64>() > 0);
    let counts = paths.iter().zip(few.into_iter().zip(many));
    // A row can move to another block, but no index gets another level at these sizes.
    let grown = Vec::from_iter(counts.filter(|(_, (few, many))| *many > few + 10));
    assert_eq!(grown, []);
}

#[test]
fn no_page_grows_with_finished_contexts() {
    let kinds = ["tidy", "reviewed", "unshipped", "abandoned", "account"];
    assert_constant(&kinds, 150, &LISTS);
}

#[test]
fn only_lists_grow_with_stored_messages() {
    assert_constant(&["orphan"], 500, &[]);
}

/// The overview reads each stored message, but evaluates release conditions only for some.
#[test]
fn the_overview_checks_only_the_newest_rejected_messages_and_says_so() {
    const NOTE: &str = "A retry would not help the newest 1,000";
    let database = database();
    database.execute(FINISHED);
    let get = |path: &str| Console::new(&database, &[]).get(path).1;
    add(&database, &["orphan", "early"], 499);
    assert!(!get("/").contains(NOTE));
    let [few, many] = [1, 500].map(|count| {
        add(&database, &["orphan", "early"], count);
        blocks(&database, &["/".to_owned()])[0]
    });
    let for_each_message = (many - few) / 2000;
    assert!(for_each_message <= 12, "{for_each_message} blocks");

    let deliver_first_message = |order: &str| {
        database.execute(&format!(
            "SELECT inbox_take('order', context_id, context_id, '', 'placed'), inbox_done()
             FROM (SELECT * FROM sequence_instance WHERE state = 'EXPIRED' ORDER BY id {order} LIMIT 1) AS i"
        ));
        let page = get("/");
        (page.contains(NOTE), page.contains("name=\"retry\""))
    };
    assert_eq!(deliver_first_message("ASC"), (true, false));
    assert!(get("/messages?status=dead&name=order").contains("name=\"retry\""));
    assert_eq!(deliver_first_message("DESC"), (false, true));
}
