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

#[track_caller]
fn assert_clean(summary: &Summary) {
    assert!(summary.violations.is_empty(), "{}", violations(summary));
}
