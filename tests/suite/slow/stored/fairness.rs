//! A context that waits for its own retry holds up no other context (G15).

use crate::editions::in_sampled_editions;
use crate::{
    cost::{Growth, Ordering, assert_growth, measure},
    session::Session,
};

const INCOMING: &str = "SELECT count(*) FROM sequenced_message WHERE state = 'INCOMING'";

/// Lets the first message of a context fail.
fn fail_first(session: &mut Session, name: &str, context: &str, backoff: &str) {
    let message = format!(r#"'{name}', '{context}/1', '{context}', 'x', "position" => 1"#);
    let call = format!("SELECT inbox_record_failure({message}, backoff => '{backoff}')");
    session.expect(&call, "retry");
}

/// Takes the messages of a context from `first` to `last` as a batch. None may run.
fn deliver(session: &mut Session, name: &str, context: &str, first: u64, last: u64) {
    let batch = format!(
        "true = ANY (inbox_take_batch('{name}', array_agg('{context}/' || n), array_agg('{context}'::text),
             array_agg('x'::bytea), positions => array_agg(n::bigint)))
         FROM generate_series({first}, {last}) AS n"
    );
    session.expect_take(&batch, "f");
}

/// Runs a scenario with a session and the name of a stream, for each ordering of streams.
fn for_each_stream(scenario: impl Fn(&mut Session, &str) + Sync) {
    in_sampled_editions(|edition| {
        for (ordering, name) in [(Ordering::Arrival, "line"), (Ordering::Position, "account")] {
            let mut session = edition.session(&[]);
            ordering.declare(&mut session, name);
            scenario(&mut session, name);
        }
    });
}

/// Leaves 500 INCOMING messages behind a retry that is no longer due, as an outage does.
fn postpone_with_backlog(session: &mut Session, name: &str, context: &str) {
    fail_first(session, name, context, "0");
    deliver(session, name, context, 2, 501);
    session.run(
        "UPDATE sequenced_message SET next_attempt_at = now() + '1 hour' WHERE state = 'FAILED'",
    );
    session.expect(INCOMING, "500");
}

#[test]
fn g15_a_batch_leaves_polls_no_work_behind_a_retry_that_is_not_due() {
    for_each_stream(|session, name| {
        fail_first(session, name, "busy", "1 hour");
        deliver(session, name, "busy", 2, 300);
        session.expect(INCOMING, "0");
    });
}

#[test]
fn g15_traffic_behind_such_a_retry_shrinks_the_work_of_polls() {
    for_each_stream(|session, name| {
        postpone_with_backlog(session, name, "busy");
        for first in [502, 752] {
            deliver(session, name, "busy", first, first + 249);
        }
        session.expect(INCOMING, "0");
        session.let_time_pass("2 hours");
        let ids: Vec<String> = (1..=100).map(|n| format!("busy/{n}")).collect();
        session.expect(
            &format!("SELECT id FROM inbox_poll('{name}')"),
            &ids.join(" "),
        );
    });
}

#[test]
fn g15_contexts_share_what_a_poll_settles() {
    for_each_stream(|session, name| {
        postpone_with_backlog(session, name, "busy");
        fail_first(session, name, "quiet", "0");
        deliver(session, name, "quiet", 2, 4);
        let poll = format!("SELECT id FROM inbox_poll('{name}')");
        session.expect(&poll, "quiet/1 quiet/2 quiet/3 quiet/4");
        // The busy context has got the rest of the 100.
        session.expect(INCOMING, "403");
    });
}

#[test]
fn a_poll_shares_among_a_limited_number_of_contexts() {
    in_sampled_editions(|edition| {
        assert_growth(edition, Growth::Constant, 110, |session, name, size| {
            Ordering::Arrival.declare(session, name);
            session.run(&Ordering::Arrival.batch("put", name, 1, size, 1));
            session.run(&format!(
                "SELECT inbox_take_batch('{name}', array_agg('incoming' || n), array_agg('c' || n - 1), array_agg('x'::bytea))
                 FROM generate_series(1, {size}) AS n"
            ));
            assert!(session.number(INCOMING) >= size);
            measure(
                session,
                &format!("SELECT FROM inbox_poll('{name}', 10)"),
                10,
            )
        });
    });
}
