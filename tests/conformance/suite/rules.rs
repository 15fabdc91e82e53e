//! The cases for each rule of docs/clients.md, and the clients to which they apply.

use std::{collections::BTreeSet, env};

use crate::{
    cases, complete,
    driver::{Example, Trait, Trait::*},
    handlers, lifecycle,
    message::CONSUMERS,
    run::Run,
    server::{Edition, cluster},
    values, work,
};

enum Steps {
    /// Runs for each of these consumers. Such cases share a process, whose start costs more than a case.
    Calls(fn(&mut Run, &str), &'static [&'static str]),
    /// Runs in a shared process whose workers are started.
    Work(fn(&mut Run)),
    /// Starts its own processes.
    Own(fn(Example, Edition)),
}

struct Case {
    rule: u32,
    name: &'static str,
    needs: &'static [Trait],
    steps: Steps,
}

macro_rules! cases {
    ($($rule:literal: $kind:ident($case:path $(, $consumers:expr)?) $(if $($needs:ident)&&+)?;)*) => {
        &[$(Case {
            rule: $rule,
            name: stringify!($case),
            needs: &[$($($needs),+)?],
            steps: Steps::$kind($case $(, $consumers)?),
        }),*]
    };
}

const ALL: &[&str] = &CONSUMERS;
const TWO: &[&str] = &["plain", "arrival"];
const ONE: &[&str] = &["arrival"];

const CASES: &[Case] = cases! {
    1: Calls(cases::duplicates, ALL);
    1: Calls(cases::reversed_order, &["position", "conditions"]);
    1: Calls(cases::autocommit, ALL);
    1: Calls(cases::another_service, TWO);
    1: Calls(cases::killed_process, ONE);
    2: Calls(cases::handler_spoils_the_transaction, ALL);
    2: Calls(handlers::silent_rollback, ALL) if SilentRollback;
    2: Calls(handlers::callback_swallows_an_error, TWO) if CommitCallbacks;
    3: Calls(handlers::body_has_not_run, TWO) if DynamicTypes;
    4: Calls(handlers::kept_connection, TWO) if EscapingConnection;
    4: Calls(handlers::branches_outlive_the_handler, ONE) if EscapingConnection;
    5: Calls(complete::outcomes, TWO) if Complete;
    6: Calls(cases::handler_fails_once, ALL);
    6: Calls(cases::handler_always_fails, ALL);
    6: Calls(cases::serialization_failure, ALL);
    6: Calls(handlers::panic, TWO) if Complete;
    6: Work(work::failures_follow_the_policy);
    7: Calls(cases::killed_connection, TWO);
    7: Calls(cases::unknown_commit, TWO);
    7: Calls(handlers::always_loses_its_connection, TWO) if Complete;
    8: Calls(complete::permanent_error, TWO) if Complete;
    8: Calls(complete::postponement, TWO) if Complete;
    8: Calls(complete::wrapped_deadlock, TWO) if Complete;
    8: Calls(complete::only_bad_content_is_permanent, ONE) if Parser;
    9: Calls(values::delays_beyond_the_limits, TWO) if Complete;
    9: Calls(values::delays_of_other_types, ONE) if DynamicTypes;
    10: Calls(cases::invalid_messages, ALL);
    10: Calls(complete::cancelled_take, TWO) if Complete;
    11: Calls(complete::error_has_its_causes, ONE) if Complete;
    11: Work(work::error_text_in_another_encoding);
    12: Calls(cases::failures_are_logged, ONE);
    13: Calls(values::nul_characters, TWO) if NulCharacters;
    13: Calls(values::lone_surrogates, TWO) if Surrogates;
    14: Calls(values::payloads, TWO);
    14: Calls(values::text_payloads, TWO) if Complete;
    14: Calls(values::headers_and_key, TWO) if Complete;
    15: Calls(values::numbers_as_ids, TWO) if DynamicTypes;
    15: Calls(values::object_as_payload, ONE) if DynamicTypes;
    16: Calls(complete::put, TWO) if Complete;
    17: Calls(complete::passes_a_polled_message_on, TWO) if Complete;
    17: Work(work::a_stored_payload_is_not_sent_back);
    18: Calls(cases::stored_message_kills_its_process, ONE);
    18: Calls(complete::handler_sees_its_attempts, TWO) if Complete;
    18: Work(work::crashes_follow_the_policy);
    19: Work(work::a_slow_handler_holds_up_only_its_context);
    19: Work(work::polls_only_for_idle_workers);
    20: Work(work::nothing_starts_beside_an_alone_message_for_one_lease);
    21: Work(work::a_handler_that_outlives_its_session_is_not_started_again);
    22: Own(lifecycle::timeout);
    23: Work(work::put_wakes_the_workers);
    24: Work(work::leaves_a_demoted_primary);
    24: Work(work::reconnects);
    // It is the last of its kind, because a pool can keep a dead connection for a later case.
    24: Calls(cases::killed_idle_connections, ONE);
    25: Own(lifecycle::work_fails_without_an_inbox);
    26: Own(lifecycle::a_second_signal_ends_the_process) if Signals;
    26: Own(lifecycle::works_in_a_thread) if Fork;
    26: Work(work::a_forked_child_ends_at_sigterm) if Fork;
    // It is the last of its kind, because it ends the process.
    26: Work(work::gives_polled_messages_back_at_sigterm);
    27: Own(lifecycle::installs_into_any_schema_and_keeps_a_newer_inbox);
};

/// Announces and returns the cases for this example. `CASE` can name a part of their names.
fn cases_for(
    example: Example,
    is_of_kind: fn(&Steps) -> bool,
) -> impl Iterator<Item = &'static Steps> {
    let wanted = env::var("CASE").unwrap_or_default();
    CASES
        .iter()
        .filter(move |case| is_of_kind(&case.steps) && case.name.contains(&wanted))
        .filter(move |case| case.needs.iter().all(|&it| example.has(it)))
        .inspect(|case| println!("W{}: {}", case.rule, case.name))
        .map(|case| &case.steps)
}

fn expect_nothing_left(run: &mut Run) {
    assert_eq!(run.interruptions, 0, "the example has failed or died");
    let left: i64 = run.value("SELECT count(*) FROM inbox.inbox_messages");
    assert_eq!(left, 0, "messages are left");
}

pub fn check_calls(run: &mut Run) {
    for steps in cases_for(run.example, |it| matches!(it, Steps::Calls(..))) {
        if let Steps::Calls(case, consumers) = steps {
            for consumer in *consumers {
                println!("  for {consumer}");
                case(run, consumer);
                expect_nothing_left(run);
            }
        }
    }
}

/// With `inbox.sql`, the database has an encoding that lacks most characters.
pub fn workers(example: Example, edition: Edition) {
    let database = match edition {
        Edition::Extension => edition.database(),
        Edition::InboxSql => edition.latin1_database(&format!("{example:?}").to_lowercase()),
    };
    work::prepare(&database);
    let run = &mut Run::on(database, example, cluster().port());
    work::start(run, "work");
    for steps in cases_for(example, |it| matches!(it, Steps::Work(_))) {
        if let Steps::Work(case) = steps {
            case(run);
        }
    }
}

pub fn processes(example: Example, edition: Edition) {
    for steps in cases_for(example, |it| matches!(it, Steps::Own(_))) {
        if let Steps::Own(case) = steps {
            case(example, edition);
        }
    }
}

#[test]
fn each_rule_of_the_manual_has_a_case() {
    let in_manual: BTreeSet<u32> = include_str!("../../../docs/clients.md")
        .lines()
        .filter_map(|line| line.strip_prefix("- **W")?.split('.').next()?.parse().ok())
        .collect();
    assert_eq!(in_manual, CASES.iter().map(|case| case.rule).collect());
}
