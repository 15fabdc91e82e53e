//! `inbox_retry_all`. `slow/stored/cost.rs` measures it, and `conformance/suite/tools/autocommit.rs` has the drivers.

use std::thread;

use crate::{
    editions::in_both_editions,
    session::{ACCOUNT, LINE, ORDER, SKIPPING_LINE, Session},
};

const DEAD: &str = "SELECT left(idempotence_id, 7) FROM inbox_dead_letters ORDER BY id";

/// Runs a call until it waits for a lock of `holder`, and then `meanwhile`, which must end the wait.
fn held_up(
    holder: &mut Session,
    call: &str,
    meanwhile: impl FnOnce(&mut Session, i32),
) -> Result<String, String> {
    let mut operator = holder.another();
    operator.run("SET lock_timeout = 0; SET default_transaction_isolation = serializable");
    let pid = operator
        .number("SELECT pg_backend_pid()")
        .try_into()
        .unwrap();
    let call = call.to_owned();
    let call = thread::spawn(move || operator.try_rows(&call));
    holder
        .database
        .wait_until_blocked(pid, || call.is_finished());
    meanwhile(holder, pid);
    let rows = call.join().unwrap();
    rows.map(|it| it.concat())
        .map_err(|it| it.code().unwrap().code().into())
}

#[test]
fn it_selects_by_consumer_type_and_error() {
    in_both_editions(|edition| {
        // The second sequence stores the shared types under other names.
        let session = &mut edition.session(&[&ORDER.replace("'order'", "'other'"), ORDER]);
        for (id, kind, error) in [
            ("a", "placed", "status 503"),
            ("b", "placed", "status 404"),
            ("c", "noted", "status 503"),
        ] {
            for consumer in ["order", "other"] {
                session.dead_letter(&format!(
                    "'{consumer}', '{id}', '{id}', 'x', '{error}', '{kind}'"
                ));
            }
        }
        session.dead_letter("'placed', 'plain', NULL, 'x'");
        session.run(
            "SELECT inbox_record_failure('order', 'later', 'later', 'x', 'status 503', 'placed')",
        );
        for (arguments, result, ran) in [
            ("'order', 'placed', '503'", "0|0", ""),
            ("'order', 'placed', '%503'", "1|0", "a"),
            ("'order', type => 'noted'", "1|0", "c"),
            ("'order'", "1|0", "b"),
        ] {
            session.expect(&format!("CALL inbox_retry_all({arguments})"), result);
            assert_eq!(session.drain("order"), ran);
        }
        session.expect("CALL inbox_retry_all('placed', error_like => '%')", "1|0");
        session.expect(DEAD, "a b c");
        session.expect_error("CALL inbox_retry_all(NULL)", "22004");
        for rate in ["0", "-1", "'NaN'"] {
            session.expect_error(
                &format!("CALL inbox_retry_all('other', per_second => {rate})"),
                "22023",
            );
        }
        session.expect_error("BEGIN; CALL inbox_retry_all('other')", "2D000");
    });
}

#[test]
fn it_leaves_out_what_needs_care() {
    in_both_editions(|edition| {
        let session = &mut edition.session(&[ACCOUNT]);
        session.dead_letter("'account', NULL, 'no id', 'x', NULL, NULL, 1");
        session.dead_letter("'account', 'nowhere', 'no position', 'x'");
        session.run("SELECT inbox_fail('account', 'bare', inbox_sequence('account', 'bare'), \"position\" => 1)");
        session.process("'account', 'first', 'c', 'x', NULL, 1");
        session.decline("'account', 'taken', 'c', 'x', NULL, 1");
        session.dead_letter("'account', 'tombstone', 'c', NULL, NULL, NULL, 2");
        session.expect("CALL inbox_retry_all('account')", "1|4");
        assert_eq!(session.drain("account"), "tombstone");
        session.expect(DEAD, "invalid nowhere bare taken");
    });
}

/// Nothing waits for these dead letters, and their ids are in the wrong order. A worker runs what it can get after the
/// first retry, because the call then waits for the context `gate`.
#[test]
fn a_worker_beside_it_keeps_the_order_of_a_context() {
    let skipping = |declaration: &str| {
        format!(
            "{}, on_failure => 'skip')",
            declaration.strip_suffix(')').unwrap()
        )
    };
    let stages = |consumer: &str, first: &str, second: &str| {
        let message = |id: &str, context: &str, rest: &str| {
            format!("'{consumer}', '{id}', '{context}', 'x', {rest}")
        };
        [
            message("2", "c", second),
            message("1", "c", first),
            message("gate", "gate", first),
        ]
    };
    let cases = [
        (
            "account",
            skipping(ACCOUNT),
            stages("account", r#""position" => 1"#, r#""position" => 2"#),
        ),
        (
            "order",
            skipping(ORDER),
            stages("order", "type => 'placed'", "type => 'paid'"),
        ),
    ];
    in_both_editions(|edition| {
        for (consumer, declaration, [second, first, gate]) in &cases {
            let session = &mut edition.session(&[declaration]);
            session.decline(second);
            for message in [first, second, gate] {
                session.dead_letter(message);
            }
            session
                .run("BEGIN; SELECT FROM sequence_instance WHERE context_id = 'gate' FOR UPDATE");
            let result = held_up(
                session,
                &format!("CALL inbox_retry_all('{consumer}')"),
                |holder, _| {
                    assert_eq!(holder.another().drain(consumer), "1");
                    holder.run("ROLLBACK");
                },
            );
            assert_eq!(result.as_deref(), Ok("3|0"));
            assert_eq!(session.drain(consumer), "gate 2");
        }
    });
}

/// `inbox_retry` refuses each of these until its predecessor is retried.
#[test]
fn it_revives_a_closed_context() {
    let chain = r#"SELECT inbox_declare_sequence('order', '1 day', '[{"type": "c", "releaseCondition": {"predecessor": "b"}},
        {"type": "b", "releaseCondition": {"predecessor": "a"}}, {"type": "a"}]')"#;
    in_both_editions(|edition| {
        let session = &mut edition.session(&[chain]);
        session.decline("'order', 'c', 'k', 'x', 'c'");
        session.decline("'order', 'b', 'k', 'x', 'b'");
        session.dead_letter("'order', 'a', 'k', 'x', type => 'a'");
        session.expect("SELECT inbox_close(inbox_sequence('order', 'k'))", "t");
        session.expect("CALL inbox_retry_all('order')", "3|0");
        assert_eq!(session.drain("order"), "a b c");
    });
}

#[test]
fn it_can_be_interrupted_and_repeated() {
    in_both_editions(|edition| {
        let session = &mut edition.session(&[SKIPPING_LINE]);
        for (id, context) in [("a1", "a"), ("a2", "a"), ("b1", "b"), ("a3", "a")] {
            session.dead_letter(&format!("'line', '{id}', '{context}', 'x'"));
        }
        session.run("BEGIN; SELECT FROM sequence_instance WHERE context_id = 'b' FOR UPDATE");
        let result = held_up(session, "CALL inbox_retry_all('line')", |holder, pid| {
            holder.run(&format!("SELECT pg_cancel_backend({pid})"));
        });
        assert_eq!(result, Err("57014".into()));
        session.run("ROLLBACK");
        session.expect(DEAD, "a2 b1 a3");
        session.expect("CALL inbox_retry_all('line')", "3|0");
        assert_eq!(session.drain("line"), "a1 a2 a3 b1");
    });
}

/// The first message fails again while the call waits for the second, which another operator retries.
#[test]
fn it_counts_only_its_own_retries_and_makes_each_once() {
    in_both_editions(|edition| {
        for (consumer, contexts) in [("line", ["'a'", "'b'"]), ("plain", ["NULL"; 2])] {
            let session = &mut edition.session(&[LINE]);
            let messages = [0, 1].map(|id| format!("'{consumer}', '{id}', {}, 'x'", contexts[id]));
            messages.iter().for_each(|it| session.dead_letter(it));
            session.run("BEGIN; SELECT inbox_retry(max(id)) FROM inbox_dead_letters");
            let result = held_up(
                session,
                &format!("CALL inbox_retry_all('{consumer}')"),
                |holder, _| {
                    holder.another().dead_letter(&messages[0]);
                    holder.run("COMMIT");
                },
            );
            assert_eq!(result.as_deref(), Ok("1|0"));
            session.expect(DEAD, "0");
        }
    });
}

#[test]
fn an_operator_may_call_it_and_it_keeps_to_its_rate() {
    in_both_editions(|edition| {
        let session = &mut edition.session(&[]);
        session.run("SELECT inbox_fail('mail', n::text, payload_text => '') FROM generate_series(0, 10) AS n");
        let role = format!("retrier_{}", session.database.name());
        session.run(&format!(
            "CREATE ROLE {role}; SELECT inbox_grant('{role}', 'consumer'); SET ROLE {role}"
        ));
        let call = "CALL public.inbox_retry_all('mail', per_second => 50)";
        session.expect_error(call, "42501");
        session.run(&format!("RESET ROLE; SELECT inbox_grant('{role}', 'operator'); SET ROLE {role}; SET search_path = ''"));
        let start = session.rows("SELECT now()").concat();
        session.expect(call, "11|0");
        session.expect(
            &format!(
                "SELECT max(state_changed_at) - '{start}' >= '200 ms' FROM public.inbox_messages"
            ),
            "t",
        );
    });
}
