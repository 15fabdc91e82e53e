//! What a poll reads does not grow with a backlog, or with the state of another consumer.

use crate::editions::in_sampled_editions;
use crate::{
    cost::{ALL, Cost, Growth, Ordering, assert_growth, measure},
    quiet::QuietSession,
    session::Session,
};

fn assert_constant(size: u64, scenario: impl Fn(&mut QuietSession, &str, u64) -> Cost + Sync) {
    in_sampled_editions(|edition| assert_growth(edition, Growth::Constant, size, &scenario));
}

fn poll(session: &mut QuietSession, name: &str, returns: u64) -> Cost {
    let query = format!("SELECT FROM inbox_poll('{name}', 10, '1 hour')");
    measure(session, &query, returns)
}

/// Gives the context `c0` of a sequence with conditions this many failures.
fn fail_many(session: &mut Session, name: &str, count: u64, arguments: &str) {
    session.run(&format!(
        "SELECT inbox_record_failure('{name}', 'f' || n, 'c0', 'x', {arguments}) FROM generate_series(1, {count}) AS n"
    ));
}

fn due_retries(session: &mut Session, name: &str, count: u64) {
    Ordering::Conditions.declare(session, name);
    let arguments = format!("type => '{name}.step', backoff => '1 hour'");
    fail_many(session, name, count, &arguments);
    session.let_time_pass("2 hours");
}

#[test]
fn a_poll_requeues_a_limited_number_of_retries() {
    assert_constant(110, |session, name, size| {
        due_retries(session, name, size);
        poll(session, name, 10)
    });
}

#[test]
fn retries_keep_their_order_across_polls_and_hold_no_other_context_back() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[]);
        due_retries(&mut session, "order", 250);
        session.put("'order', 'other', 'c1', 'x', 'order.step'");
        let poll = "BEGIN; SELECT id FROM inbox_poll('order', 4); ROLLBACK";
        session.expect(poll, "f1 f2 other");
        session.process("'order', 'other', 'c1', 'x', 'order.step'");
        let ids: Vec<String> = (1..=250).map(|n| format!("f{n}")).collect();
        assert_eq!(session.drain("order"), ids.join(" "));
    });
}

#[test]
fn a_poll_does_not_read_retries_that_are_not_due() {
    for contexts in ["NULL", "'{c0}'"] {
        assert_constant(110, |session, name, size| {
            Ordering::Conditions.declare(session, name);
            let step = format!("type => '{name}.step'");
            fail_many(session, name, size, &format!("{step}, backoff => '1 hour'"));
            session.run(&format!(
                "SELECT inbox_record_failure('{name}', 'due', 'c0', 'x', {step}, backoff => '0')"
            ));
            let query = format!("SELECT FROM inbox_poll('{name}', contexts => {contexts})");
            measure(session, &query, 1)
        });
    }
}

#[test]
fn a_poll_does_not_read_all_retried_messages_that_were_invalid() {
    assert_constant(40, |session, name, size| {
        session.run(&format!(
            "SELECT inbox_record_failure('{name}', '', NULL, n::text::bytea) FROM generate_series(1, {size}) AS n;
             SELECT inbox_retry(id) FROM inbox_dead_letters"
        ));
        poll(session, name, 10)
    });
}

#[test]
fn a_poll_does_not_read_all_forced_messages_of_undeclared_types() {
    assert_constant(40, |session, name, size| {
        Ordering::Conditions.declare(session, name);
        session.run(&format!(
            "SELECT inbox_record_failure('{name}', '{name}', 'c' || n, 'x', type => 'type ' || n)
             FROM generate_series(1, {size}) AS n;
             SELECT inbox_force(id) FROM inbox_dead_letters"
        ));
        poll(session, name, 10)
    });
}

#[test]
fn an_invalid_message_stays_in_its_sequence_if_another_declares_its_type() {
    in_sampled_editions(|edition| {
        let mut session = edition.session(&[]);
        Ordering::Conditions.declare(&mut session, "old");
        session.dead_letter("'old', 'm', 'c', 'x', type => 'new.step'");
        Ordering::Conditions.declare(&mut session, "new");
        session.run(
            "SELECT inbox_fail('new.step', 'm', inbox_sequence('new', 'c'), retry_after => '0', payload => 'x')",
        );
        assert_eq!(session.drain("new"), "m");
        session.expect("SELECT name, status FROM inbox_messages", "old|dead");
    });
}

/// Each retry puts a new head in front of the previous one.
#[test]
fn a_poll_does_not_read_former_heads() {
    assert_constant(40, |session, name, size| {
        Ordering::Conditions.declare(session, name);
        fail_many(
            session,
            name,
            size,
            &format!("type => '{name}.step', max_attempts => 1"),
        );
        session.run(
            "SELECT inbox_retry(id) FROM (SELECT id FROM inbox_dead_letters ORDER BY id DESC) AS d",
        );
        poll(session, name, 10)
    });
}

#[test]
fn a_poll_counts_a_limited_number_of_crashes() {
    assert_constant(110, |session, name, size| {
        session.run(&Ordering::Plain.batch("put", name, 1, size, ALL));
        session.run(&format!(
            "UPDATE sequenced_message SET leased_until = now(), leased_alone = true WHERE message_type = '{name}'"
        ));
        poll(session, name, 0)
    });
}

#[test]
fn a_poll_does_not_read_a_plain_consumer_that_is_named_like_its_type() {
    assert_constant(100, |session, name, size| {
        Ordering::Conditions.declare(session, name);
        session.run(&Ordering::Plain.batch("put", &format!("{name}.step"), 1, size, ALL));
        poll(session, name, 0)
    });
}

#[test]
fn a_poll_does_not_read_incoming_messages_that_it_does_not_ask_for() {
    for poll in ["'idle'", "'NAME', contexts => '{idle}'"] {
        assert_constant(40, |session, name, size| {
            Ordering::Arrival.declare(session, "idle");
            Ordering::Arrival.declare(session, name);
            session.run(&Ordering::Arrival.batch("put", name, 1, size, 1));
            let mut handlers = session.another();
            handlers.run("BEGIN; SELECT FROM sequence_instance FOR NO KEY UPDATE");
            session.run(&format!(
                "SELECT inbox_put('{name}', 'incoming' || n, 'c' || n - 1, 'x') FROM generate_series(1, {size}) AS n"
            ));
            handlers.run("COMMIT");
            let query = format!("SELECT FROM inbox_poll({})", poll.replace("NAME", name));
            measure(session, &query, 0)
        });
    }
}

/// A queue table with a lease and SKIP LOCKED.
const JOBS: &str = "
    CREATE TABLE job (id bigserial PRIMARY KEY, due timestamptz DEFAULT now(), payload text);
    CREATE INDEX ON job (due, id);
    SET enable_seqscan = off; SET enable_bitmapscan = off";
const LEASE_JOBS: &str = "UPDATE job SET due = now() + '1 hour' WHERE id = ANY (ARRAY(
    SELECT id FROM job WHERE due <= now() ORDER BY due, id LIMIT 1000 FOR UPDATE SKIP LOCKED))";

/// Nothing can remove the index entries of processed messages while a snapshot sees them, in a queue table neither.
#[test]
fn under_an_old_snapshot_a_poll_reads_at_most_twice_as_much_as_a_queue_table() {
    in_sampled_editions(|edition| {
        let mut session = QuietSession::new(edition);
        session.run(JOBS);
        let mut report = session.another();
        report.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT");
        for thousand in 0..10 {
            session.run(&format!(
                "SELECT inbox_put_batch('mail', array_agg('m' || {thousand}000 + n), payloads => array_agg('x'::bytea))
                 FROM generate_series(1, 1000) AS n;
                 SELECT inbox_take_batch('mail', array_agg(id)), inbox_done() FROM inbox_poll('mail', 1000, '1 hour');
                 INSERT INTO job (payload) SELECT 'x' FROM generate_series(1, 1000); {LEASE_JOBS}; DELETE FROM job"
            ));
        }
        session.expect("SELECT count(*) FROM inbox_messages", "0");
        let queue = measure(&mut session, LEASE_JOBS, 0).pages;
        let [_, inbox] = [(); 2].map(|()| poll(&mut session, "mail", 0).pages);
        assert!(inbox <= 2 * queue, "{inbox} pages, and the queue {queue}");
    });
}

/// With contexts, a poll that finds messages searches twice.
#[test]
fn under_an_old_snapshot_a_poll_passes_the_old_entries_once() {
    in_sampled_editions(|edition| {
        let mut session = QuietSession::new(edition);
        Ordering::Arrival.declare(&mut session, "line");
        let mut report = session.another();
        report.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT");
        let [_, fresh] = [(); 2].map(|()| poll(&mut session, "line", 0).pages);
        session.run(&Ordering::Arrival.batch("put", "line", 1, 4000, 1));
        session.run("DELETE FROM sequenced_message");
        let [_, idle] = [(); 2].map(|()| poll(&mut session, "line", 0).pages);
        let one_pass = idle - fresh;
        assert!(one_pass > 80, "{fresh} and {idle} pages");

        session.run(&Ordering::Arrival.batch("put", "line", 5001, 5040, 1));
        let [_, held] = [(); 2].map(|()| poll(&mut session, "line", 10).pages);
        report.run("COMMIT");
        let [_, free] = [(); 2].map(|()| poll(&mut session, "line", 10).pages);
        assert!(
            held < free + one_pass * 3 / 2,
            "{held} pages instead of {free}, and one pass has {one_pass}"
        );
    });
}
