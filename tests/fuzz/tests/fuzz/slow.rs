//! The runs with fixed seeds, and the tests of the fuzzer itself.

use std::{collections::BTreeSet, fs, ops::Range, path::Path};

use inbox_fuzz::{
    generate::{self, Api},
    history::{Call, Delay, History, Poll, READ_COMMITTED, Retry, Step, Via, Wait},
    message::Message,
    run::{Installation, replay},
};
use inbox_test_support::{releases::inbox_sql_of, with_repeats};

use crate::{INBOX_SQL, assert_clean, run, violations};

/// Writes an installation into a temporary file.
fn file(sql: &str) -> tempfile::TempPath {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, sql).unwrap();
    file.into_temp_path()
}

fn inbox_sql() -> String {
    fs::read_to_string(INBOX_SQL).unwrap()
}

fn from(file: &Path) -> Installation {
    Installation::File(file.into())
}

/// Returns that many seeds, or a quarter of them without the repeats.
fn seeds(count: u64) -> Range<u64> {
    1..1 + if with_repeats() { count } else { count / 4 }
}

#[test]
fn the_extension_keeps_its_guarantees() {
    let summary = run(seeds(200), Installation::Extension, None);
    assert_clean(&summary);
    assert!(
        summary.compiled_takes > 30 && summary.forwarded_takes > 30,
        "{summary:?}"
    );
}

#[test]
fn inbox_sql_keeps_its_guarantees() {
    assert_clean(&run(seeds(200), INBOX_SQL.into(), None));
}

#[test]
fn both_editions_treat_ordinary_traffic_alike() {
    let summary = run(seeds(40), Installation::Extension, Some(INBOX_SQL.into()));
    assert_clean(&summary);
    assert!(summary.compiled_percent() > 50, "{summary:?}");
}

/// In this inbox, `inbox_take` sets no commit guard.
#[test]
fn a_broken_guarantee_is_found() {
    let broken = file(&inbox_sql().replace("CURSOR WITH HOLD", "CURSOR"));
    let violations = violations(&run(1..201, from(&broken), None));
    assert!(
        violations.contains("committed without inbox_done()"),
        "{violations}"
    );
}

#[test]
fn the_ordinary_path_has_the_results_of_the_general_path() {
    let general = file(&(inbox_sql() + include_str!("../../../support/general_path.sql")));
    assert_clean(&run(seeds(40), INBOX_SQL.into(), Some(from(&general))));
}

/// Each fault shows in only one way. The traffic must reach it, and the report must be short.
#[test]
fn a_planted_difference_is_found() {
    for (change, rule) in [
        ("RAISE division_by_zero", "different answers"),
        ("NEW.created_at := '2000-01-01'", "different views"),
        ("SET enable_sort = off", "a call changes a setting"),
    ] {
        let fault = format!(
            "CREATE FUNCTION fault() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {change}; RETURN NEW; END $$;
             CREATE TRIGGER fault BEFORE INSERT ON sequence_instance FOR EACH ROW EXECUTE FUNCTION fault();"
        );
        let broken = file(&(inbox_sql() + &fault));
        let summary = run(1..4, Installation::Extension, Some(from(&broken)));
        assert_eq!(Vec::from_iter(summary.violations.keys()), [rule]);
        let report = violations(&summary);
        assert!(report.lines().count() < 8, "{report}");
    }
}

fn statements() -> BTreeSet<String> {
    let steps = (1..10_000).flat_map(|seed| generate::history(seed, 5, Api::Current));
    steps.map(|(_, step)| step.sql()).collect()
}

/// Only functions that do not change or return messages may be missing. The judge needs an answer from each
/// transaction, so the procedure `inbox_retry_all` is called step by step.
#[test]
fn every_function_is_called() {
    let inbox = inbox_sql().replace("PROCEDURE", "FUNCTION");
    let called = String::from_iter(statements()) + include_str!("../../src/setup.sql");
    let called = called.replace("_inbox_retry_dead_letter(", "inbox_retry_all(");
    let functions = inbox
        .split("CREATE OR REPLACE FUNCTION @extschema@.")
        .filter_map(|text| text.split('(').next())
        .filter(|name| name.starts_with("inbox_"));
    let missing: BTreeSet<&str> = functions
        .filter(|name| !called.contains(&format!("{name}(")))
        .collect();
    assert_eq!(
        missing,
        BTreeSet::from([
            "inbox_allow_replay",
            "inbox_check_replay",
            "inbox_grant",
            "inbox_note_offsets",
            "inbox_start_reading",
            "inbox_text",
            "inbox_type",
            "inbox_version"
        ])
    );
}

#[test]
fn every_function_for_messages_meets_every_message() {
    let statements = statements();
    let for_all = "claim try_claim fail fail_attempt fail_message take take_batch put put_batch record_failure postpone retry force skip lookup";
    for message in Message::all() {
        let special = if message.is_plain() {
            "claim_batch release"
        } else {
            "receive receive_batch"
        };
        let (owner, kind) = (format!("'{}'", message.owner), message.kind);
        let about_it = |sql: &&String| {
            sql.contains(message.id)
                && (sql.contains(&owner) || !message.is_shared() && sql.contains(kind))
        };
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
    let broken_by = |file: &str| replay(&file.into(), &histories).unwrap();

    assert_eq!(
        broken_by(file(inbox_sql_of("0.4.0")).to_str().unwrap()),
        faults.map(|(rule, _)| Some(rule.to_owned()))
    );
    assert_eq!(broken_by(INBOX_SQL), [None, None, None, None]);
}

/// The same for six faults of 0.5.0.
#[test]
fn known_faults_of_the_protocol_are_recognized() {
    let sent = |id| (Message::all().find(|it| it.id == id).unwrap(), "c1");
    let call = |call| (0, Step::Call(call));
    let put = |id| call(Call::Deliver(sent(id), Via::Put));
    let fail = |id, retry| call(Call::RecordFailure(sent(id), retry));
    let after_busy_put = |last| {
        vec![
            put("u1"),
            (1, Step::Begin(READ_COMMITTED)),
            (1, Step::Call(Call::Deliver(sent("u1"), Via::Take))),
            put("u2"),
            (1, Step::Commit),
            call(last),
        ]
    };
    let crash = call(Call::Poll(Poll {
        owner: "u",
        max_messages: 1,
        expires: true,
        max_attempts: 10,
        context: None,
    }));
    let retry = |id| call(Call::Operate("inbox_retry", sent(id).0));
    let overtakes = "overtakes a stored message";
    let (rules, histories): (Vec<_>, Vec<History>) = [
        (
            overtakes,
            after_busy_put(Call::Deliver(sent("u3"), Via::Take)),
        ),
        (
            overtakes,
            after_busy_put(Call::DeliverBatch([sent("u3"); 3], Via::Take)),
        ),
        (
            overtakes,
            after_busy_put(Call::Deliver(sent("u3"), Via::Receive(Wait::Yes))),
        ),
        (
            overtakes,
            vec![
                fail("u1", Retry::Never),
                put("u2"),
                call(Call::Manage("inbox_close", "u", "c1")),
                retry("u1"),
                retry("u2"),
                fail("u1", Retry::Never),
            ],
        ),
        (
            "not alone after a crash",
            vec![put("u1"), crash, crash, crash],
        ),
        (
            "conflicts never count",
            vec![fail("u1", Retry::Transient); 6],
        ),
    ]
    .into_iter()
    .map(|(rule, history)| (Some(rule.to_owned()), history))
    .unzip();
    let broken_by = |file: &str| replay(&file.into(), &histories).unwrap();

    assert_eq!(
        broken_by(file(inbox_sql_of("0.5.0")).to_str().unwrap()),
        rules
    );
    assert_eq!(broken_by(INBOX_SQL), vec![None; rules.len()]);
}

/// In this inbox, a pause has no effect, and a postponement is a failure.
#[test]
fn a_broken_pause_or_postponement_is_recognized() {
    let faults = "
        CREATE OR REPLACE FUNCTION inbox_pause(consumer text) RETURNS boolean LANGUAGE sql RETURN true;
        DROP FUNCTION inbox_postpone(text, text, text, bytea, interval, text, bigint, bytea, jsonb, text) CASCADE;
        CREATE FUNCTION inbox_postpone(c text, id text, k text, p bytea, delay interval, type text) RETURNS text
        LANGUAGE sql RETURN inbox_record_failure(c, id, k, p, backoff => '0');";
    let broken = file(&(inbox_sql() + faults));
    let sent = (Message::find("u", "u1").unwrap(), "c1");
    let take = Call::Deliver(sent, Via::Take);
    let (rules, histories): (Vec<_>, Vec<History>) = [
        ("runs while paused", vec![Call::Pause("u"), take]),
        ("wrong answer about a pause", vec![Call::Pause("u"); 2]),
        (
            "handed out too early",
            vec![Call::Postpone(sent, Delay::Long), take],
        ),
        (
            "blamed without a failure",
            vec![Call::Postpone(sent, Delay::None)],
        ),
    ]
    .into_iter()
    .map(|(rule, calls)| {
        let steps = calls.into_iter().map(|it| (0, Step::Call(it)));
        (Some(rule.to_owned()), steps.collect())
    })
    .unzip();

    assert_eq!(replay(&from(&broken), &histories).unwrap(), rules);
}
