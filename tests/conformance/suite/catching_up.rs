//! The cases in which due messages must run, although something else keeps the workers busy or away.

use std::{thread, time::Instant};

use inbox_test_support::wait_for;

use crate::{
    driver::Example,
    message::{Message, line, steps},
    run::Run,
    server::{Edition, cluster},
    work::{self, CONSUMER, HANDLERS, first, store, until, until_waiting},
};

/// A slow machine can hide a short wait, but cannot shorten a long one. One good round therefore decides.
const ROUNDS: usize = 10;

fn firsts(prefix: &str, count: usize) -> Vec<Message> {
    (0..count)
        .map(|n| first(&format!("{prefix}-{n}")))
        .collect()
}

/// The broker's reader gets the context's lock as the handler ends, so the next poll finds nothing.
pub fn polls_again_soon_after_an_empty_poll(example: Example, edition: Edition) {
    let run = &mut Run::new(example, edition, cluster().port());
    work::start(run, "work");
    let is_soon = (0..ROUNDS).any(|round| {
        let messages = steps(CONSUMER, &format!("busy-{round}"));
        work::hang(run, &messages[..1]);
        store(run, &messages[..1], 0);
        until_waiting(run, HANDLERS, 1);
        // Stored earlier, they would be in the run of the first one, and need no poll.
        store(run, &messages[1..], 0);

        let mut reader = run.database.observer();
        let pid: i32 = reader
            .query_one("SELECT pg_backend_pid()", &[])
            .unwrap()
            .get(0);
        // A real take would get its message if the workers were faster, and have to handle it.
        let hold = format!(
            "SELECT FROM inbox.sequence_instance WHERE context_id = 'busy-{round}' FOR NO KEY UPDATE;
             SELECT pg_sleep(0.1)"
        );
        let reader = thread::spawn(move || reader.batch_execute(&hold));
        run.database.wait_until_blocked(pid, || false);
        run.execute("CREATE TEMP TABLE released AS SELECT clock_timestamp() AS at");
        work::unlock(run, HANDLERS);
        reader.join().unwrap().unwrap();

        until(run, "SELECT count(*) = 3 FROM effect");
        let is_soon = run.value("SELECT max(began_at - at) < '0.8 s' FROM effect, released");
        run.execute("DROP TABLE released");
        run.expect_effects(&messages);
        is_soon
    });
    assert!(is_soon, "a free context has waited for a whole interval");
}

/// The workers fall silent for longer than a second, but wake up for a retry of their own process, and for SIGTERM.
pub fn the_poll_interval_lets_the_database_sleep(example: Example, edition: Edition) {
    const ASLEEP: &str = "SELECT max(query_start) < now() - interval '3 s' FROM pg_stat_activity
                          WHERE datname = current_database() AND usename = 'service'";
    let run = &mut Run::with(edition.database(), example, ("INBOX_POLL_INTERVAL", "3600"));
    work::start(run, "work");
    // After three silent seconds, the wait has reached five.
    let is_woken = (0..ROUNDS).any(|round| {
        until(run, ASLEEP);
        let (message, began) = ([first(&format!("woken-{round}"))], Instant::now());
        run.plan(&message[0], "postpone_negative", 1);
        assert_eq!(run.outcome("deliver", &message[0]), "postponed");
        until(run, "EXISTS (SELECT FROM effect)");
        run.expect_effects(&message);
        began.elapsed().as_secs_f64() < 1.5
    });
    assert!(is_woken, "a postponed message has not woken the workers");
    run.driver.process.signal("TERM");
    assert!(run.driver.process.succeeds(), "it has failed at SIGTERM");
}

/// There are more of them than workers, and they are older than the others.
pub fn postponed_messages_let_others_run(run: &mut Run) {
    let (postponed, healthy) = (firsts("postponed", 4), firsts("healthy", 10));
    run.plan(&postponed[0], "postpone_negative", i32::MAX);
    for message in &postponed[1..] {
        run.plan_always(message, "postpone_negative");
    }
    let began = Instant::now();
    store(run, &[&postponed[..], &healthy].concat(), 0);
    until(run, "SELECT count(*) = 10 FROM effect");
    until(run, "SELECT last_value >= 20 FROM calls");
    let calls = f64::from(run.calls());
    let most = 4.0 * (1.0 + began.elapsed().as_secs_f64() / 0.1);
    assert!(calls <= most, "{calls} calls, so a delay was under 100 ms");
    run.execute("DELETE FROM fault");
    work::expect(run, &[postponed, healthy].concat());
}

pub fn fresh_messages_run_between_suspects(run: &mut Run) {
    let (suspects, fresh) = (firsts("interrupted", 8), firsts("fresh", 2));
    run.execute("BEGIN");
    suspects.iter().for_each(|it| run.put(it));
    run.execute(&format!(
        "SELECT inbox.inbox_poll('{CONSUMER}', 8, lease => '0')"
    ));
    fresh.iter().for_each(|it| run.put(it));
    run.execute("COMMIT");
    until(run, "SELECT count(*) = 10 FROM effect");
    let before: i64 = run.value(
        "SELECT count(*) FROM effect WHERE began_at < (SELECT min(began_at) FROM effect WHERE id LIKE 'fresh%')",
    );
    assert!(before <= 4, "they have waited for {before} of 8 suspects");
    run.expect_effects(&[suspects, fresh].concat());
}

/// Both suspects hang, so the second one starts only when the first has had its lease of five seconds.
pub fn one_suspect_at_a_time_in_a_process(example: Example, edition: Edition) {
    let run = &mut Run::new(example, edition, cluster().port());
    let suspects = [CONSUMER, "plain"].map(|it| steps(it, &format!("suspect-{it}"))[0].clone());
    run.execute(&format!("SELECT pg_advisory_lock({HANDLERS})"));
    for suspect in &suspects {
        run.insist("work", suspect);
        run.plan_always(suspect, "hang");
    }
    run.execute("BEGIN");
    for suspect in &suspects {
        run.put(suspect);
        let consumer = &suspect.consumer;
        run.execute(&format!(
            "SELECT inbox.inbox_poll('{consumer}', lease => '0')"
        ));
    }
    run.execute("COMMIT");

    until(run, "SELECT is_called FROM calls");
    let is_alone = "SELECT count(*) = 1 OR min(leased_until) < now() + '1 s'
                    FROM inbox.sequenced_message WHERE leased_alone AND leased_until IS NOT NULL";
    assert!(
        run.value::<bool>(is_alone),
        "a crash would count against both suspects"
    );
    until_waiting(run, HANDLERS, 2);
    work::unlock(run, HANDLERS);
    until(run, "SELECT count(*) = 2 FROM effect");
    assert!(
        run.value::<bool>("SELECT max(began_at) - min(began_at) > '2 s' FROM effect"),
        "both suspects have started at once"
    );
    run.expect_effects(&suspects);
}

/// In a sequence with message types, the type is part of a message's identity.
pub fn one_id_runs_under_two_types_at_once(example: Example, edition: Edition) {
    let run = &mut Run::new(example, edition, cluster().port());
    run.execute(
        r#"SELECT inbox.inbox_declare_sequence('typed', '30 days', '[{"type": "order"}, {"type": "payment"}]')"#,
    );
    let messages = ["order", "payment"].map(|kind| Message {
        id: Some("42".into()),
        kind: Some(kind.into()),
        ..steps("typed", kind)[0].clone()
    });
    run.execute(&format!("SELECT pg_advisory_lock({HANDLERS})"));
    run.plan_always(&messages[0], "hang");
    store(run, &messages, 0);
    run.insist("work", &messages[0]);
    let both_run = work::are_waiting(HANDLERS, 2);
    let none_failed = "SELECT count(last_error) = 0 FROM inbox.inbox_messages";
    until(run, &format!("({both_run}) OR NOT ({none_failed})"));
    run.demand("they are different messages", none_failed);
    work::unlock(run, HANDLERS);
    work::expect(run, &messages);
}

/// The workers drain three long lines, while the reader stores messages behind a failure.
pub fn the_reader_yields_to_busy_workers(example: Example, edition: Edition) {
    const STORED: usize = 30;
    let run = &mut Run::new(example, edition, cluster().port());
    work::start(run, "work");
    run.slow_down_transactions(0.03);
    let has_yielded = (0..ROUNDS).any(|round| {
        let blocked = line(CONSUMER, &format!("blocked-{round}"), 1 + STORED);
        run.plan(&blocked[0], "raise", 1);
        assert_eq!(run.outcome("deliver", &blocked[0]), "retry");
        let lines = ["a", "b", "c"].map(|it| line(CONSUMER, &format!("{it}-{round}"), STORED));
        store(run, &lines.concat(), 0);
        until(run, "EXISTS (SELECT FROM effect)");
        for message in &blocked[1..] {
            assert_eq!(run.outcome("deliver", message), "not_taken");
        }
        let finished: i64 = run.value("SELECT count(*) FROM effect");
        work::expect(run, &[lines.concat(), blocked].concat());
        usize::try_from(finished).unwrap() > STORED * 3 / 2
    });
    assert!(has_yielded, "the reader stores faster than workers drain");
}

/// Beside an overdue handler, it is true only while other messages finish.
pub fn says_whether_its_workers_are_alive(run: &mut Run) {
    let idle = steps("idle.plain", "none")[0].clone();
    assert_eq!(run.outcome("alive", &idle), "false", "without workers");
    let hanging = [first("hanging")];
    let is_alive = |run: &mut Run| run.outcome("alive", &hanging[0]) == "true";
    run.wait_for("`alive` to be true", is_alive);
    work::hang(run, &hanging);
    store(run, &hanging, 0);
    until_waiting(run, HANDLERS, 1);
    run.wait_for("`alive` to be false", |run| !is_alive(run));

    let mut rounds = 0..;
    wait_for("`alive` to be true after another message", || {
        let healthy = [first(&format!("healthy-beside-{}", rounds.next()?))];
        store(run, &healthy, 0);
        work::expect(run, &healthy);
        is_alive(run).then_some(())
    });
    run.wait_for("`alive` to be false again", |run| !is_alive(run));
    work::unlock(run, HANDLERS);
    run.wait_for("`alive` to be true again", is_alive);
    work::expect(run, &hanging);
}
