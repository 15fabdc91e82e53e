//! One session claims messages again and again while another one changes their rows. A look-up that
//! misses a row for a moment would let a message through.

use std::thread;

use inbox_test_support::{Database, inbox::Session, retention::rotate};

/// Runs both statements at the same time, and returns the ledger after that.
fn race(database: &Database, [one, other]: [&str; 2]) -> Vec<String> {
    let [mut consumer, mut operator] = [(); 2].map(|()| Session::new(database));
    thread::scope(|scope| {
        scope.spawn(|| operator.run(other));
        consumer.run(one);
    });
    database.ledger()
}

/// Claims that exist were granted again while somebody annotated them.
#[test]
fn a_claim_is_a_duplicate_while_its_attributes_change() {
    let database = Database::new();
    let mut session = Session::new(&database);
    session.run("SELECT inbox_claim('billing', 'm' || i) FROM generate_series(1, 400) i");
    rotate(&mut session);

    let claim = "DO $$ BEGIN
        FOR i IN 1 .. 40000 LOOP
            IF inbox_claim('billing', 'm' || i % 3 + 1) THEN
                INSERT INTO ledger VALUES ('granted');
            END IF;
            COMMIT;
        END LOOP;
        INSERT INTO ledger VALUES ('done');
    END $$";
    // The new version of the row often needs another page.
    let annotate = "DO $$ BEGIN
        WHILE NOT EXISTS (SELECT FROM ledger WHERE entry = 'done') LOOP
            FOR i IN 1 .. 3 LOOP
                PERFORM inbox_annotate('billing', 'm' || i, jsonb_build_object('note', repeat(md5(random()::text), 20)));
                COMMIT;
            END LOOP;
        END LOOP;
    END $$";
    assert_eq!(race(&database, [claim, annotate]), ["done"]);
}

/// A resend won its claim while an operator retried the failed message. The failure stayed, and the
/// message was handed out again when its claim had expired.
#[test]
fn a_claim_resolves_a_failure_while_it_is_retried() {
    let database = Database::new();
    database.execute(
        "SELECT inbox_fail('billing', 'm' || i, payload => 'p') FROM generate_series(1, 3000) i",
    );

    let claim = "DO $$ BEGIN
        FOR i IN 1 .. 3000 LOOP
            PERFORM inbox_claim('billing', 'm' || i);
            COMMIT;
        END LOOP;
        INSERT INTO ledger SELECT idempotence_id FROM sequenced_message;
    END $$";
    // Retries each message until it is claimed.
    let retry = "DO $$ DECLARE message bigint; BEGIN
        FOR message IN SELECT id FROM sequenced_message ORDER BY id LOOP
            WHILE inbox_retry(message) AND NOT EXISTS (SELECT FROM ledger) LOOP
                COMMIT;
            END LOOP;
            COMMIT;
        END LOOP;
    END $$";
    assert!(race(&database, [claim, retry]).is_empty());
}
