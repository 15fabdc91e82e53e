//! Claim and fail as a pair: with each kind of key, in both editions.

use std::{thread, time::Duration};

use inbox_test_support::{Database, releases::INBOX_SQL};
use postgres::{Client, Transaction};
use sequential_inbox_client::{
    InstanceNumber, Message,
    inbox::{self, Call, Key, TryClaim},
};
use sqlx::{Connection, PgConnection};

use crate::{drivers::sqlx_options, setting::Inbox};

/// Each sequence, and its only type, is named after its ordering.
const SEQUENCES: &str = r#"
    SELECT inbox_declare_sequence('conditions', '1 day', '[{"type": "conditions"}]');
    SELECT inbox_declare_sequence('position', ordering => 'position');
    SELECT inbox_declare_sequence('arrival', ordering => 'arrival')"#;

/// Runs the call in a transaction of its own.
pub fn commit<T>(client: &mut Client, call: Call<'_, T>) -> T {
    let mut transaction = client.transaction().unwrap();
    let result = call.run_sync(&mut transaction).unwrap();
    transaction.commit().unwrap();
    result
}

/// The test also gets the name of the consumer or sequence.
fn with_each_key(test: impl Fn(&Database, &str, Key<'_>)) {
    for database in [Database::new(), Database::after(INBOX_SQL)] {
        database.execute(SEQUENCES);
        test(&database, "plain", Key::new("plain", "evt-7"));
        for name in ["conditions", "position", "arrival"] {
            let instance = commit(&mut database.observer(), inbox::sequence(name, "order-1"));
            test(&database, name, Key::in_sequence(name, "evt-7", instance));
        }
    }
}

/// Wins the claim, and calls `end` while a second delivery waits. Returns whether that one gets the message.
fn race(database: &Database, key: Key<'_>, end: impl FnOnce(Transaction<'_>)) -> bool {
    let [mut winner, mut waiter] = [database.observer(), database.observer()];
    let mut transaction = winner.transaction().unwrap();
    assert!(key.claim().run_sync(&mut transaction).unwrap(), "{key:?}");
    let pid = waiter.query_one("SELECT pg_backend_pid()", &[]).unwrap();
    thread::scope(|scope| {
        let waiting = scope.spawn(|| commit(&mut waiter, key.claim()));
        database.wait_until_blocked(pid.get(0), || waiting.is_finished());
        end(transaction);
        waiting.join().unwrap()
    })
}

fn errors(database: &Database) -> Vec<String> {
    database.value("SELECT ARRAY(SELECT last_error FROM inbox_messages)")
}

#[test]
fn g1_the_winner_commits_and_the_waiter_has_a_duplicate() {
    with_each_key(|database, _, key| assert!(!race(database, key, |it| it.commit().unwrap())));
}

#[test]
fn g3_the_winner_rolls_back_and_the_waiter_takes_over() {
    with_each_key(|database, _, key| assert!(race(database, key, |it| it.rollback().unwrap())));
}

#[test]
fn g5_after_a_failure_the_resend_runs_once_also_if_it_is_waiting_already() {
    with_each_key(|database, _, key| {
        let fail = |mut transaction: Transaction<'_>| {
            assert!(key.fail("sold out").run_sync(&mut transaction).unwrap());
            transaction.commit().unwrap();
        };
        let mut client = database.observer();
        let mut transaction = client.transaction().unwrap();
        assert!(key.claim().run_sync(&mut transaction).unwrap());
        fail(transaction);
        assert_eq!(errors(database), ["sold out"]);

        assert!(race(database, key, fail), "{key:?}");
        assert!(!commit(&mut client, key.claim()) && errors(database).is_empty());
    });
}

#[test]
fn a_failure_that_is_rolled_back_changes_nothing() {
    with_each_key(|database, _, key| {
        let mut client = database.observer();
        let mut transaction = client.transaction().unwrap();
        assert!(key.claim().run_sync(&mut transaction).unwrap());
        let mut nested = transaction.transaction().unwrap();
        assert!(key.fail("sold out").run_sync(&mut nested).unwrap());
        nested.rollback().unwrap();
        transaction.commit().unwrap();
        assert!(!commit(&mut client, key.claim()) && errors(database).is_empty());
    });
}

#[test]
fn try_claim_does_not_wait() {
    with_each_key(|database, _, key| {
        let [mut winner, mut other] = [database.observer(), database.observer()];
        let mut transaction = winner.transaction().unwrap();
        let claim = key.try_claim().run_sync(&mut transaction);
        assert_eq!(claim.unwrap(), TryClaim::Claimed);
        // The manual says to repeat the call after this rare error.
        let second = loop {
            match key.try_claim().run_sync(&mut other.transaction().unwrap()) {
                Err(error) if error.sqlstate() == Some("57014") => {}
                result => break result.unwrap(),
            }
        };
        assert_eq!(second, TryClaim::InFlight);
        transaction.commit().unwrap();
        assert_eq!(commit(&mut other, key.try_claim()), TryClaim::Duplicate);
        assert!(!commit(&mut other, key.claim()));
    });
}

#[test]
fn a_failure_with_content_is_retried_under_its_key() {
    with_each_key(|database, name, key| {
        let mut sent = Message::new("another type", "another id", b"\0\xff").key(b"key");
        sent.headers = serde_json::json!({"a": 1});
        sent.position = matches!(name, "position" | "arrival").then_some(1);
        let mut client = database.observer();
        let mut transaction = client.transaction().unwrap();
        for call in [
            key.claim(),
            key.fail_with("no", &sent, Some(Duration::ZERO)),
        ] {
            assert!(call.run_sync(&mut transaction).unwrap());
        }
        transaction.commit().unwrap();

        let due = commit(&mut client, inbox::next(name, None))
            .unwrap()
            .message;
        assert_eq!((&*due.id, due.position), ("evt-7", sent.position));
        assert_eq!(
            (due.payload, due.key, due.headers),
            (sent.payload, sent.key, sent.headers)
        );
        assert!(!commit(&mut client, key.claim()));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn tokio_postgres_and_sqlx_make_the_same_calls() -> anyhow::Result<()> {
    let database = Inbox::new();
    let mut client = database.connect().await;
    let mut sqlx = PgConnection::connect_with(&sqlx_options(&database)).await?;
    let instance = database.value("SELECT inbox_sequence('orders', 'order-1')");
    for key in [
        Key::new("billing", "evt-7"),
        Key::in_sequence("placed", "evt-7", InstanceNumber(instance)),
    ] {
        let tx = client.transaction().await?;
        assert!(key.claim().run(&tx).await? && key.fail("no").run(&tx).await?);
        tx.commit().await?;

        let mut tx = sqlx.begin().await?;
        assert!(key.claim().run(&mut *tx).await? && key.fail("no").run(&mut *tx).await?);
        assert_eq!(key.try_claim().run(&mut *tx).await?, TryClaim::Claimed);
        tx.commit().await?;

        let tx = client.transaction().await?;
        assert_eq!(key.try_claim().run(&tx).await?, TryClaim::Duplicate);
    }
    Ok(())
}
