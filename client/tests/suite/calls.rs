//! The calls of the module `inbox`, with the blocking driver.

use std::time::Duration;

use inbox_test_support::Database;
use postgres::{Client, Transaction};
use sequential_inbox_client::{
    Error, Message,
    inbox::{self, Decision, Recorded, Retries, TryClaim},
};
use serde_json::json;

use crate::setting::Inbox;

/// Runs `work` in a new transaction.
fn commit<T>(
    client: &mut Client,
    work: impl FnOnce(&mut Transaction<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut transaction = client.transaction().unwrap();
    let result = work(&mut transaction)?;
    transaction.commit().unwrap();
    Ok(result)
}

#[test]
fn plain_consumers() {
    let database = Database::new();
    let [mut client, mut other] = [database.observer(), database.observer()];
    let mut transaction = client.transaction().unwrap();
    assert!(
        inbox::claim("billing", "evt-1")
            .run_sync(&mut transaction)
            .unwrap()
    );
    let try_claim = |tx: &mut Transaction<'_>| inbox::try_claim("billing", "evt-1").run_sync(tx);
    assert_eq!(commit(&mut other, try_claim).unwrap(), TryClaim::InFlight);
    transaction.commit().unwrap();
    assert_eq!(commit(&mut other, try_claim).unwrap(), TryClaim::Duplicate);

    let ids = ["evt-3", "evt-1", "\"\\{}'", "evt-3"];
    let claims = commit(&mut client, |tx| {
        inbox::claim_batch("billing", &ids).run_sync(tx)
    });
    assert_eq!(claims.unwrap(), [true, false, true, false]);

    let attributes = json!({"invoice": 17});
    let is_known =
        |tx: &mut Transaction<'_>| inbox::annotate("billing", "evt-1", &attributes).run_sync(tx);
    assert!(commit(&mut client, is_known).unwrap());
    let known = commit(&mut client, |tx| {
        inbox::lookup("billing", "evt-1").run_sync(tx)
    })
    .unwrap();
    assert_eq!(
        (&*known[0].state, &known[0].attributes),
        ("CLAIMED", &Some(attributes))
    );
    let unknown = commit(&mut client, |tx| {
        inbox::lookup("billing", "evt-9").run_sync(tx)
    });
    assert!(unknown.unwrap().is_empty());
}

#[test]
fn sequences() {
    let database = Database::new();
    database.execute(
        r#"SELECT inbox_declare_sequence('s', '1 day',
               '[{"type": "a"}, {"type": "b", "releaseCondition": {"predecessor": "a"}}]')"#,
    );
    let mut client = database.observer();
    let [a, b] = ["a", "b"].map(|it| Message::new(it, it, b"\0\xff").context("c").key(b""));
    let mut receive =
        |message: &Message<'_>| commit(&mut client, |tx| inbox::receive(message).run_sync(tx));
    let buffered = receive(&b).unwrap();
    assert_eq!(
        (buffered.decision, buffered.released),
        (Decision::Buffered, false)
    );
    let processed = receive(&a).unwrap();
    assert_eq!(
        (processed.decision, processed.released),
        (Decision::Process, true)
    );
    assert_eq!(
        receive(&Message::new("a", "x", b"")).unwrap().decision,
        Decision::Direct
    );

    let mut transaction = client.transaction().unwrap();
    let next = inbox::next("s", processed.instance)
        .run_sync(&mut transaction)
        .unwrap()
        .unwrap();
    assert_eq!(next.released, None);
    let next = next.message;
    assert_eq!(
        (&next.payload, &next.key, next.record),
        (&b.payload, &b.key, buffered.record)
    );
    let late = Message::new("a", "late", b"").context("c");
    let in_flight = commit(&mut database.observer(), |tx| {
        inbox::try_receive(&late).run_sync(tx)
    });
    assert_eq!(in_flight.unwrap().decision, Decision::InFlight);
    transaction.rollback().unwrap();

    let instance = commit(&mut client, |tx| inbox::sequence("s", "c").run_sync(tx)).unwrap();
    assert_eq!(Some(instance), processed.instance);
    let minute = Some(Duration::from_secs(60));
    let fail = inbox::fail(&b, Some(instance), "no", minute);
    assert!(commit(&mut client, |tx| fail.run_sync(tx)).unwrap());
    assert!(
        commit(&mut client, |tx| inbox::next("s", None).run_sync(tx))
            .unwrap()
            .is_none()
    );
    let known = commit(&mut client, |tx| inbox::lookup("b", "b").run_sync(tx)).unwrap();
    assert_eq!((&*known[0].state, known[0].attempts), ("FAILED", Some(1)));
}

/// Many processes of a service start at the same time, and each one installs the inbox.
#[tokio::test(flavor = "multi_thread")]
async fn the_inbox_can_be_installed_by_several_processes_at_once() {
    let inbox = Inbox::empty();
    let [mut one, mut other] = [inbox.connect().await, inbox.connect().await];
    let install = tokio::join!(inbox::install(&mut one), inbox::install(&mut other));
    install.0.unwrap();
    install.1.unwrap();
    assert!(inbox.value::<bool>("SELECT inbox_claim('billing'::text, 'evt-1'::text)"));
    assert_eq!(
        inbox.value::<i64>("SELECT count(*) FROM pg_extension WHERE extname ~ 'inbox'"),
        0
    );
}

/// An old service starts after the database was upgraded.
#[tokio::test(flavor = "multi_thread")]
async fn install_leaves_a_newer_inbox_as_it_is() {
    let inbox = Inbox::empty();
    inbox.execute(&include_str!("../../inbox.sql").replace(env!("CARGO_PKG_VERSION"), "99.0.0"));
    inbox::install(&mut inbox.connect().await).await.unwrap();
    assert_eq!(inbox.value::<String>("SELECT inbox_version()"), "99.0.0");
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_a_named_schema_need_not_be_in_the_search_path() {
    let inbox = Inbox::empty();
    inbox.execute(r#"CREATE SCHEMA "my ""inbox""#);
    let mut client = inbox.connect().await;
    client
        .batch_execute(r#"SET search_path = "my ""inbox""#)
        .await
        .unwrap();
    inbox::install(&mut client).await.unwrap();
    client.batch_execute("RESET search_path").await.unwrap();

    let message = Message::new("placed", "evt-1", b"{}");
    let billing = sequential_inbox_client::Consumer::plain("billing");
    let error = billing.begin(&mut client, &message).await.unwrap_err();
    assert_eq!(error.sqlstate(), Some("42883"), "{error}");
    let billing = billing.in_schema("my \"inbox");
    assert!(
        billing
            .fail(&mut client, &message, "closed")
            .await
            .unwrap()
            .is_none()
    );
    let outcome = billing
        .process(&mut client, &message, |_, _| Box::pin(async { Ok(()) }))
        .await;
    assert_eq!(
        outcome.unwrap().status,
        sequential_inbox_client::Status::Processed
    );
    assert!(billing.next(&mut client, None).await.unwrap().is_none());
}

#[test]
fn the_protocol() {
    let database = Database::new();
    database.execute("SELECT inbox_declare_sequence('stream', ordering => 'arrival')");
    let mut client = database.observer();
    let [first, second] = ["evt-1", "evt-2"].map(|id| Message::new("paid", id, b"{}").context("a"));
    let retries = Retries {
        max_attempts: 2,
        backoff: Duration::ZERO,
    };
    let fail = |client: &mut Client, message| {
        let call = inbox::record_failure("stream", message, "no", None, retries);
        commit(client, |tx| call.run_sync(tx)).unwrap()
    };

    let mut transaction = client.transaction().unwrap();
    assert!(
        inbox::take("stream", &first)
            .run_sync(&mut transaction)
            .unwrap()
    );
    assert!(transaction.commit().is_err(), "`done` is missing");
    assert_eq!(fail(&mut client, &first), Recorded::Retry);
    for is_new in [true, false] {
        let put = commit(&mut client, |tx| inbox::put("stream", &second).run_sync(tx));
        assert_eq!(put.unwrap(), is_new);
    }

    let mut processed = Vec::new();
    let poll = || inbox::poll("stream", usize::MAX, Duration::from_secs(3600), retries);
    while processed.len() < 2 {
        let due = commit(&mut client, |tx| poll().run_sync(tx)).unwrap();
        assert!(!due.is_empty());
        for polled in due {
            let mut transaction = client.transaction().unwrap();
            let take = inbox::take("stream", &polled.message);
            assert!(take.run_sync(&mut transaction).unwrap() && !polled.is_alone);
            inbox::done().run_sync(&mut transaction).unwrap();
            transaction.commit().unwrap();
            let mut message = polled.message;
            message.record = None;
            processed.push(message);
        }
    }
    assert_eq!(processed, [first.clone(), second]);
    assert_eq!(fail(&mut client, &first), Recorded::Ignored);
    let without_id = Message::new("paid", "", b"{}");
    assert_eq!(fail(&mut client, &without_id), Recorded::DeadLetter);
}
