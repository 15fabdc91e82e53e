//! The memory of a session that calls all functions again and again.

use std::fs;

use inbox_test_support::{Database, inbox::Session, start_cluster};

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

/// Returns the private memory of the session, in kilobytes.
fn memory(session: &Session) -> i64 {
    let status = fs::read_to_string(format!("/proc/{}/status", session.pid())).unwrap();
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
    // Autovacuum and other tests would invalidate its plans. New ones fragment the heap, by up to 3 MB in all.
    let cluster = start_cluster();
    cluster
        .sql("postgres", "ALTER SYSTEM SET autovacuum = off")
        .unwrap();
    cluster.restart().unwrap();
    let mut session = Session::new(&Database::on(&cluster));
    session.run(ROUND);
    session.run(&format!("CALL rounds(1, {warm_up})"));
    let before = memory(&session);
    session.run(&format!("CALL rounds({warm_up} + 1, {last})"));
    let growth = memory(&session) - before;
    assert!(growth < 1024, "{growth} kB");
}
