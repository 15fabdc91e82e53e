//! A run with the extension, one with `client/inbox.sql`, and one that compares them. `make fuzz` runs longer.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used)]

mod slow;

use std::{ops::Range, time::Duration};

use inbox_fuzz::run::{Installation, Options, Summary, fuzz};

const INBOX_SQL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../client/inbox.sql");

/// Runs the same histories on every machine.
fn run(seeds: Range<u64>, install: Installation, compare: Option<Installation>) -> Summary {
    let options = Options {
        seeds,
        duration: Duration::MAX,
        keep_going: false,
        install,
        compare,
        dsn: None,
    };
    let summary = fuzz(&options).unwrap();
    assert!(summary.steps > 0);
    summary
}

fn violations(summary: &Summary) -> String {
    summary.violations.values().cloned().collect()
}

fn check_the_extension(seeds: Range<u64>, least_takes: i64) {
    let summary = run(seeds, Installation::Extension, None);
    let violations = violations(&summary);
    assert!(violations.is_empty(), "{violations}");
    assert!(
        summary.compiled_takes > least_takes && summary.forwarded_takes > least_takes,
        "{summary:?}"
    );
}

fn check_inbox_sql(seeds: Range<u64>) {
    let violations = violations(&run(seeds, INBOX_SQL.into(), None));
    assert!(violations.is_empty(), "{violations}");
}

fn compare_editions(seeds: Range<u64>) {
    let summary = run(seeds, Installation::Extension, Some(INBOX_SQL.into()));
    let violations = violations(&summary);
    assert!(violations.is_empty(), "{violations}");
    assert!(summary.compiled_percent() > 50, "{summary:?}");
}
