//! The memory of a session that calls all functions again and again.

use std::fs;

use crate::{editions::in_both_editions, quiet::QuietSession};

/// Calls after which the caches of the session have their size.
const WARM_UP: i64 = 5_000;

/// Calls after that.
const CALLS: i64 = 10_000;

/// One round of calls, with successes, duplicates and errors.
const ROUND: &str = r#"
    CREATE PROCEDURE rounds(first bigint, last bigint) LANGUAGE plpgsql AS $$
    DECLARE
        id       text;
        instance bigint;
        message  bigint;
    BEGIN
        FOR n IN first..last LOOP
            id := 'evt-' || n;
            PERFORM inbox_claim('billing', id), inbox_claim('billing', id), inbox_try_claim('billing', id), inbox_claim_batch('billing', ARRAY[id, id || 'b']);
            PERFORM inbox_annotate('billing', id, '{}'), inbox_release('billing', id), inbox_fail('billing', id, retry_after => '0', payload => 'x');
            PERFORM inbox_next(consumers => '{billing}');
            instance := (inbox_receive('paid', id, id, 'x')).sequence_instance_id;
            PERFORM inbox_receive('placed', id, id), inbox_receive('placed', id, id), inbox_next(instance), inbox_next(instance);
            PERFORM inbox_claim('other', id, instance), inbox_try_claim('other', id, instance), inbox_fail('other', id, instance);
            message := (inbox_receive('paid', id || 'w', id || 'w', 'x', wait => false)).message_id;
            PERFORM inbox_fail_message(message), inbox_retry(message), inbox_force(message), inbox_skip(message), inbox_lookup('paid', id);
            BEGIN
                PERFORM inbox_claim('billing', '');
            EXCEPTION WHEN invalid_parameter_value THEN
            END;
            COMMIT;
        END LOOP;
    END $$;
    SELECT inbox_declare_sequence('orders', '1 day', '[{"type": "placed"}, {"type": "paid", "releaseCondition": {"predecessor": "placed"}}]')"#;

/// Returns the private memory of a process, in kilobytes.
fn memory(pid: u64) -> i64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))
        .unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

#[test]
fn a_session_that_calls_everything_does_not_grow() {
    let [warm_up, last] =
        [WARM_UP, WARM_UP + CALLS].map(|calls| calls / ROUND.matches("inbox_").count() as i64);
    in_both_editions(|edition| {
        let mut session = QuietSession::new(edition);
        let pid = session.number("SELECT pg_backend_pid()");
        session.run(ROUND);
        session.run(&format!("CALL rounds(1, {warm_up})"));
        let before = memory(pid);
        session.run(&format!("CALL rounds({warm_up} + 1, {last})"));
        let growth = memory(pid) - before;
        assert!(growth < 1024, "{growth} kB");
    });
}
