//! When a cause began: the first failure on a card.

use inbox_test_support::Database;

use crate::{Console, cards, cluster};

/// `pg_temp.fail` records a failure, and moves it to a time of one day in the past.
const FAIL: &str = "
    SET TIME ZONE 'Asia/Tokyo';
    CREATE FUNCTION pg_temp.fail(key text, error text, at time, retry_after interval DEFAULT NULL) RETURNS void
    LANGUAGE sql AS $$
        SELECT inbox_fail('mail', key, error => error, retry_after => retry_after);
        UPDATE sequenced_message SET state_changed_at = t, created_at = least(created_at, t),
            errors = jsonb_set(errors, '{0,at}', to_jsonb(t))
        FROM timezone('UTC', date '2026-01-05' + at) AS t WHERE idempotence_id = key
    $$;";

/// Returns what each card says about its first failure, without its age. The server's time zone is not UTC.
fn beginnings(failures: &str) -> Vec<String> {
    let database = Database::on(cluster());
    let zone = format!(
        "ALTER DATABASE {} SET TIME ZONE 'America/Lima'",
        database.name()
    );
    database.execute(&format!("{zone}; {FAIL} {failures}"));
    let beginning = |card: &String| {
        let (_, rest) = card.split_once("First failure ").unwrap_or_default();
        rest.split(" UTC").next().unwrap().to_owned()
    };
    let cards = cards(&Console::new(&database, &[]));
    cards.iter().map(beginning).collect()
}

#[test]
fn it_is_the_oldest_failure_with_the_error_of_the_card() {
    let failures = "
        SELECT pg_temp.fail('a', 'bounced', '08:00'), pg_temp.fail('a', 'no user 1', '09:30'),
            pg_temp.fail('a', 'no user 1', '11:00'),
            pg_temp.fail('b', 'no user 2', '09:15'), pg_temp.fail('b', 'timeout', '10:00'),
            pg_temp.fail('b', 'no user 3', '12:00')";
    assert_eq!(beginnings(failures), ["2026-01-05 09:15"]);
}

#[test]
fn a_message_that_is_still_retried_counts_for_its_cause() {
    let failures = "
        SELECT pg_temp.fail('a', 'timeout', '09:00', retry_after => '1 hour'),
            pg_temp.fail('b', 'timeout', '10:00'), pg_temp.fail('c', 'timeout', '11:00')";
    assert_eq!(beginnings(failures), ["2026-01-05 09:00", ""]);
}

#[test]
fn it_is_a_range_if_a_message_has_lost_its_first_failures() {
    let fail = |error: &str, hours: &str| {
        format!(
            "SELECT pg_temp.fail('a', '{error}', make_time(n, 0, 0)) FROM generate_series({hours}) AS n;"
        )
    };
    assert_eq!(beginnings(&fail("timeout", "1, 10")), ["2026-01-05 01:00"]);
    assert_eq!(
        beginnings(&fail("timeout", "1, 12")),
        ["between 2026-01-05 01:00 and 2026-01-05 03:00"]
    );
    // What it has lost was before another error.
    let changed = fail("bounced", "1, 10") + &fail("timeout", "11, 12");
    assert_eq!(beginnings(&changed), ["2026-01-05 11:00"]);
    // A note takes the place of the first failure, although it is no attempt.
    let noted =
        fail("timeout", "1, 10") + "SELECT _inbox_note_resend(id, 'other') FROM sequenced_message";
    assert_eq!(
        beginnings(&noted),
        ["between 2026-01-05 01:00 and 2026-01-05 02:00"]
    );
}

#[test]
fn it_is_a_range_if_an_unread_message_can_have_failed_earlier() {
    let fail = |error: &str, at: &str| {
        format!("SELECT pg_temp.fail(n::text, '{error}', {at}) FROM generate_series(1, 150) AS n;")
    };
    let backwards = "time '12:00' - n * interval '1 minute'";
    assert_eq!(
        beginnings(&fail("timeout", backwards)),
        ["2026-01-05 09:30"]
    );
    let changed =
        fail("bounced", "time '01:00' + n * interval '1 minute'") + &fail("timeout", backwards);
    assert_eq!(
        beginnings(&changed),
        ["between 2026-01-05 02:41 and 2026-01-05 10:20"]
    );
}

#[test]
fn a_postponement_is_no_failure() {
    let postponed = "SELECT inbox_postpone('mail', 'a', payload_text => '', delay => '1 hour')";
    assert_eq!(beginnings(postponed), [""]);
}
