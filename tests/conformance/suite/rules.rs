//! The cases for each rule of tests/conformance/clients.md, and the clients to which they apply.

use std::{
    collections::BTreeSet,
    env,
    sync::{Condvar, Mutex},
    thread,
};

use inbox_test_support::Database;

use crate::{
    batch_comparison,
    batches::{self, BATCHES},
    bulk, cases, catching_up, complete, concurrency, crowds,
    driver::{Example, Trait, Trait::*},
    handlers, leases, lifecycle,
    message::CONSUMERS,
    outages, polls, pools, refusals,
    report::{MANUAL, Report},
    run::Run,
    server::{Edition, cluster},
    standby, upgrades, values, work,
};

/// A case that fails, or that ends the shared process, leaves a new process and a new database to the next one.
enum Steps {
    /// Runs for each of these consumers. Such cases share a process, whose start costs more than a case.
    Calls(fn(&mut Run, &str), &'static [&'static str]),
    /// Runs in a shared process whose workers are started.
    Work(fn(&mut Run)),
    /// Starts its own processes, and runs beside other such cases.
    Own(fn(Example, Edition)),
    /// Does the same, but needs short transactions, which an overloaded machine does not have.
    Quick(fn(Example, Edition)),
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
const PLAIN: &[&str] = &["plain"];
const ONE: &[&str] = &["arrival"];

const CASES: &[Case] = cases! {
    1: Calls(cases::duplicates, ALL);
    1: Calls(cases::reversed_order, &["position", "conditions"]);
    1: Calls(cases::autocommit, ALL);
    1: Calls(cases::another_service, TWO);
    1: Calls(cases::killed_process, ONE);
    1: Work(work::begin_and_commit_are_sent_alone);
    2: Calls(cases::handler_spoils_the_transaction, ALL);
    2: Calls(handlers::silent_rollback, ALL) if SilentRollback;
    2: Calls(handlers::callback_swallows_an_error, TWO) if CommitCallbacks;
    2: Work(work::commit_follows_inbox_done);
    3: Calls(handlers::body_has_not_run, TWO) if DynamicTypes;
    4: Calls(handlers::kept_connection, TWO) if EscapingConnection;
    4: Calls(handlers::branches_outlive_the_handler, ONE) if EscapingConnection;
    5: Calls(complete::outcomes, TWO) if Complete;
    5: Calls(complete::ignored_is_not_taken, ONE) if Complete;
    5: Calls(refusals::failure_is_not_recorded, ONE) if Complete;
    5: Calls(refusals::postponement_is_not_recorded, ONE) if Complete;
    5: Calls(refusals::early_message_is_not_stored, &["position"]) if Complete;
    6: Calls(cases::handler_fails_once, ALL);
    6: Calls(cases::handler_always_fails, ALL);
    6: Calls(cases::serialization_failure, ALL);
    6: Calls(handlers::panic, TWO) if Complete;
    6: Calls(complete::each_failure_uses_an_attempt, ONE) if Complete;
    6: Work(work::failures_follow_the_policy);
    6: Own(pools::failures_are_recorded_at_read_committed);
    7: Calls(cases::killed_connection, TWO);
    7: Calls(cases::unknown_commit, TWO);
    7: Calls(handlers::always_loses_its_connection, TWO) if Complete;
    8: Calls(complete::permanent_error, TWO) if Complete;
    8: Calls(complete::postponement, TWO) if Complete;
    8: Calls(complete::wrapped_deadlock, TWO) if Complete;
    8: Calls(complete::only_bad_content_is_permanent, ONE) if Parser;
    9: Calls(values::delays_beyond_the_limits, TWO) if Complete;
    9: Calls(values::delays_of_other_types, ONE) if DynamicTypes;
    9: Work(catching_up::postponed_messages_let_others_run);
    10: Calls(cases::invalid_messages, ALL);
    10: Calls(complete::cancelled_take, TWO) if Complete;
    10: Calls(refusals::a_full_disk_uses_no_attempt, TWO) if Complete;
    10: Own(refusals::a_broken_take_is_noticed);
    10: Own(refusals::lack_of_memory_uses_an_attempt_only_in_the_handler);
    11: Calls(complete::error_has_its_causes, ONE) if Complete;
    11: Calls(complete::error_keeps_its_characters, ONE) if Complete;
    11: Work(work::error_text_in_another_encoding);
    12: Calls(cases::failures_are_logged, ONE);
    13: Calls(values::nul_characters, TWO) if NulCharacters;
    13: Calls(values::lone_surrogates, TWO) if Surrogates;
    13: Calls(values::other_texts, ONE) if Complete;
    13: Work(work::ids_in_another_encoding);
    14: Calls(values::payloads, TWO);
    14: Calls(values::text_payloads, TWO) if Complete;
    14: Calls(values::headers_and_key, TWO) if Complete;
    14: Calls(values::lone_surrogate_in_a_header, ONE) if Complete && Surrogates;
    14: Calls(values::values_in_put, ONE) if Complete;
    14: Own(values::text_payloads_in_other_encodings);
    15: Calls(values::numbers_as_ids, TWO) if DynamicTypes;
    15: Calls(values::object_as_payload, ONE) if DynamicTypes;
    16: Calls(complete::put, ALL) if Complete;
    16: Calls(refusals::put_fails, ONE) if Complete;
    16: Calls(refusals::invalid_message_is_not_kept, &["conditions"]) if Complete;
    17: Calls(complete::passes_a_polled_message_on, TWO) if Complete;
    17: Work(work::a_stored_payload_is_not_sent_back);
    18: Calls(cases::stored_message_kills_its_process, ONE);
    18: Calls(complete::handler_sees_its_attempts, TWO) if Complete;
    18: Work(work::crashes_follow_the_policy);
    18: Work(work::a_crash_can_use_the_last_attempt);
    19: Work(polls::a_slow_handler_holds_up_only_its_context);
    19: Work(polls::polls_only_for_idle_workers);
    19: Work(polls::starts_one_message_of_a_context);
    19: Own(polls::polls_again_after_a_result);
    19: Work(polls::idle_workers_poll_every_second);
    19: Quick(catching_up::polls_again_soon_after_an_empty_poll);
    19: Own(catching_up::the_poll_interval_lets_the_database_sleep);
    20: Work(catching_up::fresh_messages_run_between_suspects);
    20: Own(catching_up::one_suspect_at_a_time_in_a_process);
    20: Own(leases::gives_a_suspect_back_while_a_poll_hangs);
    20: Work(work::nothing_starts_beside_an_alone_message_for_one_lease);
    21: Work(work::a_handler_that_outlives_its_session_is_not_started_again);
    21: Own(catching_up::one_id_runs_under_two_types_at_once);
    22: Own(lifecycle::timeout);
    22: Own(lifecycle::timeout_keeps_the_limits_of_the_role);
    23: Own(polls::put_wakes_the_workers);
    24: Work(work::leaves_a_demoted_primary);
    24: Work(work::reconnects);
    24: Work(refusals::a_failed_poll_is_logged_and_repeated);
    24: Work(refusals::workers_survive_a_failure_that_is_not_recorded);
    24: Own(refusals::process_and_put_leave_a_demoted_primary);
    24: Calls(cases::killed_idle_connections, ONE);
    25: Own(lifecycle::work_fails_without_an_inbox);
    25: Own(lifecycle::work_fails_without_the_privilege_to_poll);
    26: Own(lifecycle::a_second_signal_ends_the_process) if Signals;
    26: Own(lifecycle::works_in_a_thread) if Fork;
    26: Work(work::a_forked_child_ends_at_sigterm) if Fork;
    26: Work(work::gives_polled_messages_back_at_sigterm);
    27: Own(lifecycle::installs_into_any_schema_and_keeps_a_newer_inbox);
    28: Own(outages::a_silent_connection_is_replaced);
    28: Own(outages::process_survives_a_silent_failover);
    28: Own(outages::a_duplicate_outwaits_its_deadline);
    28: Own(outages::a_missed_deadline_uses_no_attempt);
    28: Own(outages::a_slow_poll_succeeds);
    29: Calls(outages::put_repeats_on_another_connection, ONE) if Complete;
    30: Work(leases::gives_messages_back_after_an_outage);
    30: Work(refusals::a_full_disk_makes_no_suspect);
    30: Quick(leases::gives_back_the_run_behind_an_unnoticed_commit);
    31: Quick(catching_up::the_reader_yields_to_busy_workers);
    32: Own(outages::the_shutdown_timeout_gives_messages_back);
    33: Work(catching_up::says_whether_its_workers_are_alive);
    34: Calls(batches::messages_share_a_transaction_in_order, PLAIN) if Batches;
    34: Calls(batches::each_connection_is_revoked_when_its_handler_ends, PLAIN) if Batches && EscapingConnection;
    34: Calls(batches::no_handler_runs_after_the_transaction_has_ended, PLAIN) if Batches;
    34: Calls(batches::a_batch_has_a_limit_in_bytes, PLAIN) if Batches;
    35: Calls(batches::a_failure_is_not_recorded_from_a_batch, PLAIN) if Batches;
    35: Calls(batches::only_the_guilty_message_fails, PLAIN) if Batches;
    35: Calls(batch_comparison::a_batch_leaves_what_single_messages_leave, ALL) if Batches;
    36: Calls(batches::a_batch_does_not_wait_for_a_lock, PLAIN) if Batches;
    36: Own(batches::a_batch_cannot_stay_idle) if Batches;
    37: Calls(batches::few_messages_go_one_by_one, PLAIN) if Batches;
    37: Calls(batches::the_size_shrinks_after_a_slow_batch_or_a_failure, PLAIN) if Batches;
    37: Quick(batches::the_size_grows) if Batches;
    37: Quick(batches::batches_that_keep_failing_are_seldom_tried) if Batches;
    38: Quick(batches::workers_use_batches) if Batches;
    39: Calls(upgrades::install_asks_for_the_version_first, PLAIN) if Complete;
    39: Own(upgrades::install_tries_again);
    40: Own(standby::calls_wait_for_the_standby);
    40: Own(standby::the_shutdown_timeout_cancels_no_commit);
    41: Calls(batches::a_swallowed_lock_timeout_loses_no_write, PLAIN) if Batches;
    41: Calls(batches::the_first_slow_handler_ends_its_batch, PLAIN) if Batches;
    42: Own(concurrency::contexts_overlap_and_stay_whole) if Concurrency;
    42: Own(concurrency::batches_overlap) if Concurrency && Batches;
    42: Own(concurrency::nothing_starts_after_an_error) if Concurrency;
    42: Own(pools::a_small_pool_is_only_slower) if Concurrency;
    42: Own(pools::a_full_server_is_only_slower) if Concurrency;
    42: Own(pools::serializable_runs_in_turn) if Concurrency;
    42: Own(crowds::a_call_waits_for_its_permit_unless_there_is_an_outage) if Concurrency && ManyCallers;
    42: Quick(concurrency::sixteen_tasks_do_not_outrun_the_workers) if Concurrency;
    43: Own(bulk::a_failed_list_is_split_in_order) if Bulk;
    43: Own(bulk::the_neighbours_of_a_hung_message_run) if Bulk;
    43: Own(bulk::lists_run_at_once_and_survive_a_deadlock) if Bulk && Concurrency;
    43: Own(bulk::lists_leave_what_single_messages_leave) if Bulk;
    44: Own(bulk::workers_collect_a_trickle) if Bulk;
    45: Own(bulk::lists_are_shorter_while_messages_fail) if Bulk;
    44: Quick(bulk::a_busy_context_catches_up) if Bulk;
};

/// How many cases with their own processes run at once, in all tests together. They mostly wait.
const SEATS: u32 = 8;

/// Returns the cases for this example. `CASE` can list parts of their names, separated by commas.
fn cases_for(example: Example, is_of_kind: fn(&Steps) -> bool) -> Vec<&'static Case> {
    let wanted = env::var("CASE").unwrap_or_default();
    let is_wanted = |case: &&Case| wanted.split(',').any(|it| case.name.contains(it));
    let named: Vec<_> = CASES.iter().filter(is_wanted).collect();
    assert!(!named.is_empty(), "CASE={wanted} names no case");
    named
        .into_iter()
        .filter(|case| is_of_kind(&case.steps) && case.needs.iter().all(|&it| example.has(it)))
        .collect()
}

fn calls_for(example: Example) -> Vec<&'static Case> {
    cases_for(example, |it| matches!(it, Steps::Calls(..)))
}

pub fn calls(example: Example, edition: Edition) {
    if !calls_for(example).is_empty() {
        calls_at(cluster().port(), example, edition);
    }
}

/// The example connects to `port`, which leads to the suite's server.
pub fn calls_at(port: u16, example: Example, edition: Edition) {
    let variables = [("PGPORT", &*port.to_string()), BATCHES];
    let database = edition.database();
    check_calls(&mut Run::with_all(database, example, &variables), edition);
}

/// The driver must have been started with `BATCHES`.
pub fn check_calls(run: &mut Run, edition: Edition) {
    let report = Report::default();
    let mut is_usable = true;
    for case in calls_for(run.example) {
        let Steps::Calls(steps, consumers) = case.steps else {
            continue;
        };
        // After a failure, the other consumers would only repeat it.
        for consumer in consumers {
            let name = format!("{}, with the consumer {consumer}", case.name);
            let has_passed = report.attempt(case.rule, &name, || {
                if !is_usable {
                    run.start_over(edition.database());
                }
                steps(run, consumer);
                run.expect_nothing_left();
            });
            is_usable = has_passed && run.driver.process.is_running();
            if !has_passed {
                break;
            }
        }
    }
    report.finish();
}

/// With `inbox.sql`, the database has an encoding that lacks most characters.
fn database_for_workers(edition: Edition) -> Database {
    let database = match edition {
        Edition::Extension => edition.database(),
        Edition::InboxSql => edition.latin1_database(),
    };
    work::prepare(&database);
    database
}

pub fn workers(example: Example, edition: Edition) {
    let report = Report::default();
    let mut shared: Option<Run> = None;
    for case in cases_for(example, |it| matches!(it, Steps::Work(_))) {
        let Steps::Work(steps) = case.steps else {
            continue;
        };
        report.attempt(case.rule, case.name, || {
            let mut run = shared.take().unwrap_or_else(|| {
                let mut run = Run::on(database_for_workers(edition), example, cluster().port());
                work::start(&mut run, "work");
                run
            });
            steps(&mut run);
            shared = run.driver.process.is_running().then_some(run);
        });
    }
    report.finish();
}

/// Waits for one of the seats, and keeps it during a function that does not panic.
fn seated(function: impl FnOnce()) {
    static TAKEN: Mutex<u32> = Mutex::new(0);
    static FREED: Condvar = Condvar::new();
    let taken = TAKEN.lock().unwrap();
    *FREED.wait_while(taken, |it| *it == SEATS).unwrap() += 1;
    function();
    *TAKEN.lock().unwrap() -= 1;
    FREED.notify_one();
}

pub fn processes(example: Example, edition: Edition) {
    side_by_side(example, edition, |it| matches!(it, Steps::Own(_)));
}

/// These rules have nothing to do with the edition.
pub fn quick_cases(example: Example) {
    side_by_side(example, Edition::InboxSql, |it| {
        matches!(it, Steps::Quick(_))
    });
}

fn side_by_side(example: Example, edition: Edition, is_of_kind: fn(&Steps) -> bool) {
    let report = Report::default();
    thread::scope(|scope| {
        for case in cases_for(example, is_of_kind) {
            let (Steps::Own(steps) | Steps::Quick(steps)) = case.steps else {
                continue;
            };
            let report = &report;
            let attempt =
                move || _ = report.attempt(case.rule, case.name, || steps(example, edition));
            let thread = thread::Builder::new().name(case.name.into());
            thread.spawn_scoped(scope, move || seated(attempt)).unwrap();
        }
    });
    report.finish();
}

#[test]
fn each_rule_of_the_manual_has_a_case() {
    let in_manual: BTreeSet<u32> = MANUAL
        .lines()
        .filter_map(|line| line.strip_prefix("### W")?.split('.').next()?.parse().ok())
        .collect();
    assert_eq!(in_manual, CASES.iter().map(|case| case.rule).collect());
}
