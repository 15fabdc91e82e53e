//! Logical replication of all tables, and an upgrade of both ends in the order of docs/upgrading.md (G13).

use inbox_test_support::{
    Database,
    filled::contents,
    inbox,
    releases::{INBOX_SQL, inbox_sql_of},
    wait_for,
};

use crate::session::Session;
use crate::slow::replication::{logical_cluster, publish, subscribe};

/// The claims of skipped messages expire before their records, and the upgrade inserts them again.
const SKIPPED: &str = "
    SELECT inbox_record_failure('billing', 'skipped', payload_text => 'x', max_attempts => 1);
    SELECT inbox_skip(id) FROM inbox_dead_letters WHERE idempotence_id = 'skipped'";

/// Adds the remaining states, and a message whose id the upgrade binds to its type.
const OTHERS: &str = r#"
    SELECT inbox_record_failure('account', 'skipped', 'b', 'x', "position" => 1, max_attempts => 1);
    SELECT inbox_skip(id) FROM inbox_dead_letters WHERE idempotence_id = 'skipped';
    SELECT inbox_put('ticket', 'no context', NULL, 'x', 'opened')"#;

fn fill(database: &Database) {
    let session = &mut Session::new(database);
    session.run(SKIPPED);
    for _ in 0..2 {
        session.let_time_pass("8 days");
        session.housekeep();
    }
    session.run(include_str!("../../../formats/protocol-before.sql"));
    session.run(OTHERS);
    session.put("'line', 'handled', 'busy', 'x'");
    let other = &mut session.another();
    other.start_handler("'line', 'handled', 'busy', 'x'");
    session.put("'line', 'incoming', 'busy', 'x'");
    other.finish_handler();
    session.expect(
        "SELECT DISTINCT state FROM sequenced_message ORDER BY 1",
        "FAILED INCOMING READY SKIPPED WAITING",
    );
}

/// Waits until the subscriber has the rows of the publisher. Sequences and status are not replicated, and it
/// keeps its own first row of the ring.
fn catch_up(publisher: &Database, subscriber: &Database) {
    let rows = |database| {
        let mut rows = contents(&mut inbox::Session::new(database));
        rows.retain(|name, _| !name.ends_with("_seq") && !name.ends_with("_status"));
        rows.retain(|name, _| !name.starts_with('_') && name != "inbox_claim_ring");
        rows
    };
    let expected = rows(publisher);
    let is_enabled = "SELECT subenabled FROM pg_subscription";
    wait_for("the subscriber to have the publisher's rows", || {
        assert!(subscriber.value::<bool>(is_enabled), "it has stopped");
        (rows(subscriber) == expected).then_some(())
    });
}

/// Subscribes to the publication `inbox`, and waits for the first copy.
fn subscribe_and_copy(publisher: &Database, subscriber: &Database) {
    subscribe(publisher, subscriber, "disable_on_error");
    catch_up(publisher, subscriber);
    // Empty tables are equal before they are copied. A copy locks its table while it creates a slot, which on one server
    // would wait for an upgrade's transaction.
    let is_copied = "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel";
    wait_for("the first copy of all tables", || {
        subscriber.value::<bool>(is_copied).then_some(())
    });
}

/// Both have a row for the worker, and one for the ring's first rotation.
#[test]
fn g13_a_subscription_to_all_tables_gets_ready() {
    let cluster = logical_cluster();
    let [publisher, subscriber] = [(); 2].map(|()| Database::bare_on(&cluster));
    for database in [&publisher, &subscriber] {
        database.execute("CREATE EXTENSION sequential_inbox");
        database.execute("SELECT inbox_housekeeping()");
    }
    publisher.execute("BEGIN; SELECT inbox_claim('billing', 'm'); COMMIT");
    publisher.execute("CREATE PUBLICATION inbox FOR ALL TABLES");
    subscribe_and_copy(&publisher, &subscriber);
    subscriber.execute("DROP SUBSCRIPTION s");
}

#[test]
fn g13_a_subscription_survives_an_upgrade_with_rows_in_every_state() {
    let cluster = logical_cluster();
    let [publisher, subscriber] =
        [(); 2].map(|()| Database::after_on(&cluster, inbox_sql_of("0.6.0")));
    publish(&publisher);
    fill(&publisher);

    subscribe_and_copy(&publisher, &subscriber);
    subscriber.execute(INBOX_SQL);
    publisher.execute(INBOX_SQL);
    publisher.execute("SELECT inbox_claim('billing', 'later')");
    catch_up(&publisher, &subscriber);
    subscriber.execute("DROP SUBSCRIPTION s");
}
