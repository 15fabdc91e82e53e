//! Stored messages whose claims are packed, or expire, before they are processed.

use inbox_test_support::{Database, cluster};

use super::Inbox;
use crate::editions::in_both_editions;

const MESSAGES: i64 = 500;
const RETURNED: &str = "SELECT count(*) FROM inbox_claim_returned";
const RENEWED: &str = "SELECT count(*) FROM _inbox_plain_claim WHERE consumer ~ 'orders'";

/// Puts the same messages each time, and returns how many were new.
fn put(inbox: &mut Inbox) -> i64 {
    let put = "SELECT count(*) FROM generate_series(1, $1::bigint) AS n
        WHERE inbox_put('orders', n::text, (n % 5)::text, 'p')";
    inbox.session.value(put, &[&MESSAGES])
}

fn packed_backlog(database: &Database) -> Inbox {
    let mut inbox = Inbox::new(database);
    let declare = "SELECT inbox_declare_sequence('orders', ordering => 'arrival')";
    inbox.session.run(declare);
    assert_eq!(put(&mut inbox), MESSAGES);
    inbox.fill(3);
    inbox.session.run("ANALYZE");
    inbox
}

/// Takes one message alone and the rest as a batch. Returns how many rows of
/// `inbox_claim_returned` that has read.
fn drain(inbox: &mut Inbox) -> i64 {
    inbox.session.run("BEGIN");
    assert!(inbox.is("SELECT inbox_take('orders', '1', '1', 'p')"));
    assert!(inbox.is(
        "SELECT true = ALL (inbox_take_batch('orders', array_agg(id), array_agg(context), array_agg(payload)))
         FROM inbox_poll('orders', 1000)"
    ));
    let read = "SELECT pg_stat_get_xact_tuples_returned('inbox_claim_returned_pkey'::regclass)
        + pg_stat_get_xact_tuples_returned('inbox_claim_returned'::regclass)";
    let read = inbox.session.value(read, &[]);
    inbox.session.run("SELECT inbox_done(); COMMIT");
    assert!(inbox.is("SELECT count(*) = 0 FROM inbox_messages"));
    assert_eq!(put(inbox), 0);
    read
}

#[test]
fn young_claims_stay_packed() {
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        drain(&mut packed_backlog(&database));
        assert_eq!(database.value::<i64>(RENEWED), 0);
        assert_eq!(database.value::<i64>(RETURNED), 0);
    });
}

#[test]
fn g9_old_claims_are_renewed_in_linear_time() {
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        let mut inbox = packed_backlog(&database);
        database.execute("UPDATE sequenced_message SET created_at = now() - interval '2 days'");
        let read = drain(&mut inbox);
        assert!(read < 10 * MESSAGES, "{read} rows were read");
        assert_eq!(database.value::<i64>(RENEWED), MESSAGES);
    });
}

#[test]
fn g9_a_young_claim_is_renewed_if_a_shorter_retention_has_ended_it() {
    in_both_editions(|edition| {
        let database = edition.database(cluster());
        let mut inbox = packed_backlog(&database);
        database.execute("UPDATE inbox_setting SET value = '0' WHERE name = 'claim_retention'");
        inbox.step_until("SELECT count(*) = 0 FROM inbox_claim_run");
        database
            .execute("UPDATE inbox_setting SET value = '14 days' WHERE name = 'claim_retention'");
        drain(&mut inbox);
        assert_eq!(database.value::<i64>(RENEWED), MESSAGES);
    });
}
