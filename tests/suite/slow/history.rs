//! No routine call reads all contexts. This counts the pages of each public function and each scheduled recipe, before
//! and after the contexts of `support/finished.sql` grow tenfold: finished ones, open ones, and those with stored
//! messages. The console's tests do that for its pages.

use std::collections::BTreeSet;

use super::months::{manual, recipes};
use crate::{editions::in_sampled_editions, quiet::QuietSession};

/// Contexts of each kind. Together they are more than a new retention rewrites at once.
const SMALL: u64 = 300;

/// The kinds, in the order in which they grow, and the calls that may grow with them. `sql/internals.md` states the
/// cost of each.
const MAY_GROW: [(&[&str], &[&str]); 5] = [
    (&["tidy", "reviewed"], &[]),
    (&["unshipped", "account"], &["inbox_metrics()"]),
    (
        &["abandoned"],
        &["inbox_metrics()", "inbox_resume('order')"],
    ),
    (
        &["early", "gapped"],
        &[
            "inbox_check()",
            "inbox_metrics()",
            "inbox_resume('order')",
            ON_FAILURE,
            ALERTS,
            AUTOSCALING,
            GAPS,
        ],
    ),
    (
        &["orphan"],
        &[
            "inbox_check()",
            "inbox_metrics()",
            ALERTS,
            AUTOSCALING,
            GAPS,
        ],
    ),
];

const ALERTS: &str = "production.md#Alerts";
const AUTOSCALING: &str = "production.md#Autoscaling";
const GAPS: &str = "recipes.md#Skip gaps after a time";
const ON_FAILURE: &str =
    "inbox_declare_sequence('account', ordering => 'position', on_failure => 'skip')";

/// What the calls work on.
const LIVE: &str = "
    CREATE FUNCTION types() RETURNS jsonb RETURN (SELECT messages FROM sequence_type WHERE name = 'order');
    CREATE FUNCTION stored(key text) RETURNS bigint
        RETURN (SELECT id FROM sequenced_message WHERE message_type IN ('placed', 'paid') AND idempotence_id = key);
    SELECT inbox_declare_sequence('unused', ordering => 'arrival'), inbox_claim('plain', 'known'),
        inbox_put('order', 'ready', 'ready', 'x', 'placed'), inbox_put('order', 'waits', 'waits', 'x', 'paid'),
        inbox_record_failure('order', 'dead', 'dead', 'x', type => 'placed', max_attempts => 1),
        inbox_put('account', 'gap', 'gap', 'x', NULL, 2), inbox_put('account', 'ready', 'ready', 'x', NULL, 1);
    SELECT inbox_note_offsets('order', '{t-0@10}');
    UPDATE inbox_offset_note SET is_expired = true;
    UPDATE sequenced_message SET created_at = created_at - interval '2 hours' WHERE idempotence_id = 'gap'";

const CALLS: &[&str] = &[
    "inbox_allow_replay('order')",
    "inbox_annotate('order', 'tidy', '{}')",
    "inbox_check()",
    "inbox_check_replay('order', '{t-0@1, t-0@2}', '{1, 1}', '{tidy, new}', '{tidy, new}', '{placed, placed}')",
    "inbox_claim('placed', 'new', inbox_sequence('order', 'new'))",
    "inbox_claim_batch('plain', '{new, known}')",
    "inbox_close(inbox_sequence('order', 'waits'))",
    r#"inbox_declare_sequence('order', '14 days', types() || '{"type": "returned"}')"#,
    r#"inbox_declare_sequence('order', '14 days', types() || '{"type": "returned", "optional": true}')"#,
    "inbox_declare_sequence('order', '14 days', jsonb_set(types(), '{3, releaseCondition}', 'null'))",
    "inbox_declare_sequence('order', '30 days', types())",
    "inbox_declare_sequence('order', '7 days', types())",
    "inbox_declare_sequence('order', '14 days', types() - 3), inbox_housekeeping()",
    ON_FAILURE,
    "inbox_declare_sequence('unused', ordering => 'position')",
    r#"inbox_declare_sequence('new', messages => '[{"type": "new.first"}]')"#,
    "inbox_drop_sequence('unused')",
    "inbox_fail('placed', 'new', inbox_sequence('order', 'new'))",
    "inbox_fail_attempt('order', 'new', 'new', 'x', 'error', 'placed')",
    "inbox_fail_message(stored('ready'))",
    "inbox_force(stored('waits'))",
    "inbox_force_all(inbox_sequence('order', 'waits'))",
    "inbox_housekeeping()",
    "inbox_lookup('order', 'tidy'), inbox_lookup('account', 'unknown')",
    "inbox_metrics()",
    "inbox_next(consumers => '{order, account, plain}')",
    "inbox_note_offsets('order', '{t-0@20}')",
    "inbox_pause('order'), inbox_pause('unknown')",
    "inbox_poll('order'), inbox_poll('account')",
    "inbox_postpone('order', 'new', 'new', 'x', '1 s', 'placed')",
    "inbox_put('order', 'new', 'new', 'x', 'paid'), inbox_put('account', 'new', 'account', 'x', NULL, 2)",
    "inbox_put_batch('order', '{a, b}', '{new, tidy}', '{x, x}', '{paid, reviewed}')",
    "inbox_receive('placed', 'new', 'waits')",
    "inbox_receive_batch('{placed, paid}', '{a, b}', '{waits, new}')",
    "inbox_record_failure('order', 'new', 'new', 'x', type => 'placed')",
    "inbox_release('plain', 'known')",
    "inbox_resume('order')",
    "inbox_resume('account')",
    "inbox_retry(stored('dead'))",
    "inbox_skip(stored('dead'))",
    "inbox_skip_gap(inbox_sequence('account', 'gap'))",
    "inbox_start_reading('order', 'group', 'reader', '{t-0@1}', '{1}')",
    "inbox_take('order', 'new', 'waits', 'x', 'placed'), inbox_done()",
    "inbox_take('account', 'new', 'gap', 'x', NULL, 1), inbox_done()",
    "inbox_take_batch('order', '{a, b}', '{new, tidy}', '{x, x}', '{placed, reviewed}'), inbox_done()",
    "inbox_take_batch('account', '{a, b}', '{new, account}', '{x, x}', NULL, '{1, 2}'), inbox_done()",
    "inbox_text('x')",
    "inbox_try_claim('placed', 'new', inbox_sequence('order', 'tidy'))",
    "inbox_type('order', 'placed')",
    ALERTS,
    AUTOSCALING,
    GAPS,
];

/// The first two commit. One only repeats `inbox_housekeeping`, and `stored/cost.rs` measures the other. The rest read no
/// context.
const NOT_MEASURED: &str =
    "{inbox_run_housekeeping, inbox_retry_all, inbox_grant, inbox_reset, inbox_stat_counters,
    inbox_stat_reset, inbox_version}";

/// Returns the statement for a call, or for the recipe under a heading of the manual.
fn statement(call: &str) -> String {
    let Some((page, heading)) = call.split_once('#') else {
        return format!("SELECT {call}");
    };
    let page = manual(page);
    let recipe = recipes(&page, &format!("## {heading}")).next().unwrap();
    recipe
        .replace("inbox.", "")
        .replace("'meter'", "'account'")
        .replace("'billing'", "'order'")
}

/// Counts the pages of the second run, because the first one plans. Both are rolled back.
fn pages(session: &mut QuietSession, call: &str) -> u64 {
    let explain = format!(
        "EXPLAIN (ANALYZE, BUFFERS, TIMING OFF, FORMAT JSON) {}",
        statement(call)
    );
    let [_, plans] = [(); 2].map(|()| {
        session.run("BEGIN");
        if let Some(consumer) = call.strip_prefix("inbox_resume") {
            session.run(&format!("SELECT inbox_pause{consumer}"));
        }
        let plans = session.rows(&explain).concat();
        session.run("ROLLBACK");
        plans
    });
    let plans: serde_json::Value = serde_json::from_str(&plans).unwrap();
    let count = |name: &str| plans[0]["Plan"][name].as_u64().unwrap();
    let pages = count("Shared Hit Blocks") + count("Shared Read Blocks");
    if pages > 5000 {
        session.run("VACUUM (INDEX_CLEANUP ON) sequence_instance"); // the next calls would read its dead rows
    }
    pages
}

/// Adds contexts, lets housekeeping settle, and returns the pages of each call.
fn grow(session: &mut QuietSession, kinds: &[&str], count: u64) -> Vec<u64> {
    for kind in kinds {
        session.run(&format!("CALL add_finished('{kind}', {count})"));
    }
    let contexts = session.number("SELECT count(*) FROM sequence_instance");
    session.run("CALL inbox_run_housekeeping('1 hour')");
    session.expect(
        "SELECT count(*) FROM sequence_instance",
        &contexts.to_string(),
    );
    session.run("VACUUM (ANALYZE, INDEX_CLEANUP ON) sequence_instance, sequential_inbox_idempotence, sequenced_message");
    CALLS.iter().map(|call| pages(session, call)).collect()
}

#[test]
fn no_routine_call_grows_with_the_contexts() {
    in_sampled_editions(|edition| {
        let mut session = QuietSession::new(edition);
        session.run(include_str!("../../support/finished.sql"));
        session.run(LIVE);
        // Stored messages come only at the end, because their cost would hide that of the other contexts.
        let mut before = grow(&mut session, &MAY_GROW.map(|it| it.0)[..3].concat(), SMALL);
        let mut grown = Vec::new();
        for (kinds, may_grow) in MAY_GROW {
            let after = grow(&mut session, kinds, 9 * SMALL);
            for (call, (before, after)) in CALLS.iter().zip(before.iter().zip(&after)) {
                // The margin is for deeper indexes.
                if *after > before + before / 3 + 10 && !may_grow.contains(call) {
                    grown.push(format!(
                        "{call}: from {before} to {after} pages with {kinds:?}"
                    ));
                }
            }
            before = after;
        }
        assert!(grown.is_empty(), "{grown:#?}");
    });
}

#[test]
fn each_public_function_is_measured() {
    in_sampled_editions(|edition| {
        let public = format!(
            "SELECT proname FROM pg_proc WHERE proname ^@ 'inbox_' AND proname <> ALL ('{NOT_MEASURED}')"
        );
        let mut missing = BTreeSet::from_iter(edition.session(&[]).rows(&public));
        missing.retain(|name| !CALLS.concat().contains(&format!("{name}(")));
        assert!(missing.is_empty(), "add {missing:?} to CALLS");
    });
}
