//! A short run with the extension, and one with `client/inbox.sql`. `make fuzz` runs longer.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used)]

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use inbox_fuzz::{
    generate::{self, Api},
    history::{Call, History, Step, Via, Wait},
    message::Message,
    run::{Options, fuzz, replay},
};

const INBOX_SQL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../client/inbox.sql");
const INBOX_0_4_0: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../sql/released/inbox--0.4.0.sql"
);

/// Runs the same histories on every machine, and returns those that break a guarantee.
fn violations(install: Option<PathBuf>) -> String {
    let options = Options {
        seeds: 1..201,
        duration: Duration::MAX,
        keep_going: false,
        install,
        dsn: None,
    };
    let summary = fuzz(&options).unwrap();
    assert!(summary.steps > 0);
    summary.violations.into_values().collect()
}

#[test]
fn the_extension_keeps_its_guarantees() {
    let violations = violations(None);
    assert!(violations.is_empty(), "{violations}");
}

#[test]
fn inbox_sql_keeps_its_guarantees() {
    let violations = violations(Some(INBOX_SQL.into()));
    assert!(violations.is_empty(), "{violations}");
}

/// In this inbox, `inbox_take` sets no commit guard.
#[test]
fn a_broken_guarantee_is_found() {
    let inbox = fs::read_to_string(INBOX_SQL).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let broken = folder.path().join("broken.sql");
    fs::write(&broken, inbox.replace("CURSOR WITH HOLD", "CURSOR")).unwrap();

    let violations = violations(Some(broken));
    assert!(
        violations.contains("committed without inbox_done()"),
        "{violations}"
    );
}

fn statements() -> BTreeSet<String> {
    let steps = (1..10_000).flat_map(|seed| generate::history(seed, 5, Api::Current));
    steps.map(|(_, step)| step.sql()).collect()
}

/// Only functions that do not change or return messages may be missing.
#[test]
fn every_function_is_called() {
    let inbox = fs::read_to_string(INBOX_SQL)
        .unwrap()
        .replace("PROCEDURE", "FUNCTION");
    let called = String::from_iter(statements()) + include_str!("../src/setup.sql");
    let functions = inbox
        .split("CREATE OR REPLACE FUNCTION @extschema@.")
        .filter_map(|text| text.split('(').next())
        .filter(|name| name.starts_with("inbox_"));
    let missing: BTreeSet<&str> = functions
        .filter(|name| !called.contains(&format!("{name}(")))
        .collect();
    assert_eq!(missing, BTreeSet::from(["inbox_grant", "inbox_version"]));
}

#[test]
fn every_function_for_messages_meets_every_message() {
    let statements = statements();
    let for_all = "claim try_claim fail fail_attempt fail_message take take_batch put put_batch record_failure retry force skip lookup";
    for message in Message::all() {
        let special = if message.is_plain() {
            "claim_batch release"
        } else {
            "receive receive_batch"
        };
        let about_it = |sql: &&String| sql.contains(message.id) && sql.contains(message.kind);
        let called: String = statements.iter().filter(about_it).cloned().collect();
        for function in for_all.split(' ').chain(special.split(' ')) {
            assert!(
                called.contains(&format!("inbox_{function}(")),
                "inbox_{function} never gets {message}"
            );
        }
    }
}

/// The judge names four faults of 0.4.0, and accepts what the inbox does now.
#[test]
fn known_faults_are_recognized() {
    let message = |id| Message::all().find(|it| it.id == id).unwrap();
    let receive = |id| Call::Deliver((message(id), "c1"), Via::Receive(Wait::Yes));
    let claim = |id| Call::Deliver((message(id), "c1"), Via::Claim(Wait::Yes));
    let fail = |id| Call::Fail((message(id), "c1"), Some(5));
    let skip = |id| Call::Operate("inbox_skip", message(id));
    let force = |id| Call::Operate("inbox_force", message(id));
    let faults: [(&str, &[Call]); 4] = [
        ("taken again", &[receive("z1"), claim("z1")]),
        ("claim not given back", &[claim("z1"), fail("z1")]),
        (
            "out of order",
            &[fail("e1"), receive("ex1"), receive("e2"), skip("ex1")],
        ),
        (
            "waits for a handled position",
            &[
                receive("e2"),
                Call::PassTime(11),
                Call::Housekeeping,
                receive("e1"),
                force("e2"),
            ],
        ),
    ];
    let histories: [History; 4] =
        faults.map(|(_, calls)| calls.iter().map(|it| (0, Step::Call(*it))).collect());
    let broken_by = |file: &str| replay(Some(file.into()), &histories).unwrap();

    assert_eq!(
        broken_by(INBOX_0_4_0),
        faults.map(|(rule, _)| Some(rule.to_owned()))
    );
    assert_eq!(broken_by(INBOX_SQL), [None, None, None, None]);
}
