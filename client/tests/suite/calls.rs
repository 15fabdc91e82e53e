//! The calls of the module `inbox`.

use std::time::Duration;

use inbox_test_support::Database;
use postgres::Client;
use sequential_inbox_client::{
    Error, Message,
    inbox::{self, Decision, Key, Recorded, Retries, TryClaim},
};
use serde_json::json;

use crate::{
    key::commit,
    setting::{HOUR, Inbox, message, stream},
};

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
    let try_claim = || inbox::try_claim("billing", "evt-1");
    assert_eq!(commit(&mut other, try_claim()), TryClaim::InFlight);
    transaction.commit().unwrap();
    assert_eq!(commit(&mut other, try_claim()), TryClaim::Duplicate);

    let ids = ["evt-3", "evt-1", "\"\\{}'", "evt-3"];
    let claims = commit(&mut client, inbox::claim_batch("billing", &ids));
    assert_eq!(claims, [true, false, true, false]);

    let attributes = json!({"invoice": 17});
    let annotate = inbox::annotate("billing", "evt-1", &attributes);
    assert!(commit(&mut client, annotate));
    let known = commit(&mut client, inbox::lookup("billing", "evt-1"));
    assert_eq!(
        (&*known[0].state, &known[0].attributes),
        ("CLAIMED", &Some(attributes))
    );
    let unknown = commit(&mut client, inbox::lookup("billing", "evt-9"));
    assert!(unknown.is_empty());
}

#[test]
fn a_shared_type_needs_its_sequence() {
    let database = Database::new();
    database.execute(
        r#"SELECT inbox_declare_sequence(name, messages => '[{"type": "a"}]') FROM unnest('{s,t}'::text[]) AS name"#,
    );
    let (mut client, message) = (
        database.observer(),
        Message::new("a", "a", b"").context("c"),
    );
    let ambiguous = inbox::receive(&message).run_sync(&mut client.transaction().unwrap());
    assert!(ambiguous.is_err());
    for (call, decision) in [
        (inbox::receive_in("s", &message), Decision::Process),
        (inbox::try_receive_in("t", &message), Decision::Process),
        (inbox::receive_in("t", &message), Decision::Duplicate),
    ] {
        assert_eq!(commit(&mut client, call).decision, decision);
    }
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
    let mut receive = |message: &Message<'_>| commit(&mut client, inbox::receive(message));
    let buffered = receive(&b);
    assert_eq!(
        (buffered.decision, buffered.released),
        (Decision::Buffered, false)
    );
    let processed = receive(&a);
    assert_eq!(
        (processed.decision, processed.released),
        (Decision::Process, true)
    );
    assert_eq!(
        receive(&Message::new("a", "x", b"")).decision,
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
    let in_flight = commit(&mut database.observer(), inbox::try_receive(&late));
    assert_eq!(in_flight.decision, Decision::InFlight);
    transaction.rollback().unwrap();

    let instance = commit(&mut client, inbox::sequence("s", "c"));
    assert_eq!(Some(instance), processed.instance);
    let minute = Some(Duration::from_secs(60));
    let fail = inbox::fail(&b, Some(instance), "no", minute);
    assert!(commit(&mut client, fail));
    assert!(commit(&mut client, inbox::next("s", None)).is_none());
    let known = commit(&mut client, inbox::lookup("b", "b"));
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
        commit(client, call)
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
        let put = commit(&mut client, inbox::put("stream", &second));
        assert_eq!(put, is_new);
    }

    let mut processed = Vec::new();
    let poll = || inbox::poll("stream", usize::MAX, Duration::from_secs(3600), retries);
    while processed.len() < 2 {
        let due = commit(&mut client, poll());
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

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_of_the_lower_level_agree_on_an_id_with_nul() {
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    let tx = client.transaction().await.unwrap();
    assert!(inbox::claim("billing", "\0").run(&tx).await.unwrap());
    let claims = inbox::claim_batch("billing", &["\0", r"\x00", "\u{fffd}"]).run(&tx);
    assert_eq!(claims.await.unwrap(), [false, false, true]);
    let claim = inbox::try_claim("billing", "\0").run(&tx);
    assert_eq!(claim.await.unwrap(), TryClaim::Duplicate);
    assert!(
        inbox::annotate("billing", "\0", &serde_json::json!({}))
            .run(&tx)
            .await
            .unwrap()
    );

    let early = message("paid", "\0").context("\0");
    let received = inbox::receive(&early).run(&tx).await.unwrap();
    let instance = inbox::sequence("orders", "\0").run(&tx).await.unwrap();
    assert_eq!(received.instance, Some(instance));
    assert_eq!(inbox::lookup("paid", "\0").run(&tx).await.unwrap().len(), 1);
    let failed = message("\0", "\0");
    assert!(
        inbox::fail(&failed, None, "no", None)
            .run(&tx)
            .await
            .unwrap()
    );
    assert_eq!(
        inbox::lookup("\0", "\0").run(&tx).await.unwrap()[0].state,
        "FAILED"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_polled_message_keeps_its_content_for_another_consumer_and_in_a_copy() {
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    let tx = client.transaction().await.unwrap();
    let message = Message::new("placed", "evt-1", b"content");
    inbox::put("billing", &message).run(&tx).await.unwrap();
    let poll = inbox::poll("billing", 1, HOUR, Retries::default());
    let polled = poll.run(&tx).await.unwrap().remove(0).message;
    let mut copy = polled.clone();
    copy.id = "evt-2".into();
    for (consumer, message) in [("mailer", &polled), ("billing", &copy)] {
        inbox::postpone(consumer, message, HOUR)
            .run(&tx)
            .await
            .unwrap();
    }
    tx.commit().await.unwrap();
    assert_eq!(
        inbox.count("sequenced_message WHERE payload = 'content'"),
        3
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_polled_message_can_be_given_back_by_hand() {
    let inbox = Inbox::with_stream();
    let mut client = inbox.connect().await;
    let tx = client.transaction().await.unwrap();
    for message in &stream(2, 1) {
        inbox::put("stream", message).run(&tx).await.unwrap();
    }
    let poll = || inbox::poll("stream", 10, HOUR, Retries::default()).run(&tx);
    let polled = poll().await.unwrap();
    assert_eq!((polled.len(), poll().await.unwrap().len()), (2, 0));
    let postpone = inbox::postpone("stream", &polled[0].message, Duration::ZERO);
    assert_eq!(postpone.run(&tx).await.unwrap(), Recorded::Retry);
    assert_eq!(poll().await.unwrap(), polled);
}

#[test]
fn the_error_for_a_function_outside_the_search_path_names_in_schema() {
    let database = Database::as_in_the_readme();
    let claim = |schema| {
        let call = inbox::claim("billing", "evt-1").in_schema(schema);
        call.run_sync(&mut database.observer().transaction().unwrap())
    };
    for (schema, has_advice) in [(None, true), (Some("public"), false)] {
        let error = claim(schema).unwrap_err();
        assert_eq!(
            error.to_string().contains("in_schema"),
            has_advice,
            "{error}"
        );
        assert!(matches!(error, Error::Database(it) if it.is::<postgres::Error>()));
    }
    assert!(claim(Some("inbox")).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn g14_a_named_schema_is_quoted_and_need_not_be_in_the_search_path() {
    const SCHEMA: &str = "my \"inbox";
    let database = Inbox::empty();
    let inbox = sequential_inbox_client::Inbox::new(database.pool(1));
    inbox.schema(SCHEMA).install().await.unwrap();
    let mut client = database.connect().await;
    let tx = client.transaction().await.unwrap();
    let claim = inbox::claim("billing", "evt-1").in_schema(SCHEMA);
    assert!(claim.run(&tx).await.unwrap());
}

#[test]
fn g1_the_failure_of_a_retry_is_not_recorded_after_a_resend_has_succeeded() {
    let database = Inbox::new();
    let mut client = database.database().observer();
    let instance = commit(&mut client, inbox::sequence("orders", "order-1"));
    for (owner, key, instance) in [
        ("billing", Key::new("billing", "evt-1"), None),
        (
            "orders",
            Key::in_sequence("placed", "evt-1", instance),
            Some(instance),
        ),
    ] {
        let (sent, at_once) = (message("placed", "evt-1"), Some(Duration::ZERO));
        let mut transaction = client.transaction().unwrap();
        for call in [key.claim(), key.fail_with("no", &sent, at_once)] {
            call.run_sync(&mut transaction).unwrap();
        }
        transaction.commit().unwrap();
        let next = |client: &mut Client| {
            let mut rolled_back = client.transaction().unwrap();
            inbox::next(owner, None).run_sync(&mut rolled_back).unwrap()
        };
        let retry = next(&mut client).unwrap().message;
        let fail = || inbox::fail(&retry, instance, "no", at_once);
        assert!(commit(&mut client, fail()));
        assert_eq!(next(&mut client).unwrap().message.attempts, 2);

        assert!(commit(&mut client, key.claim()));
        assert!(!commit(&mut client, fail()));
        assert_eq!(next(&mut client), None);
        assert!(!commit(&mut client, key.claim()));
    }
}
