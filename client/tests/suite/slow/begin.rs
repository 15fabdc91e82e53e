//! `begin`, and what everything else relies on: claim and business writes share one transaction.

use std::future::pending;

use sequential_inbox_client::{Begun, Consumer, Error, Message, Status, Work};
use tokio::sync::oneshot;
use tokio_postgres::Client;

use crate::setting::{Inbox, both, message, process, write};

async fn begin<'c>(
    consumer: &Consumer,
    client: &'c mut Client,
    message: &Message<'_>,
) -> Work<'c, Client> {
    match consumer.begin(client, message).await.unwrap() {
        Begun::Work(work) => work,
        Begun::Done(outcome) => panic!("{outcome:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g1_a_message_is_processed_once() {
    for consumer in both() {
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let message = message("placed", "evt-1");
        let work = begin(&consumer, &mut client, &message).await;
        write(&work, &message).await.unwrap();
        assert_eq!(work.commit().await.unwrap().status, Status::Processed);
        match consumer.begin(&mut client, &message).await.unwrap() {
            Begun::Done(outcome) => assert_eq!(outcome.status, Status::Duplicate),
            Begun::Work(work) => panic!("{work:?}"),
        }
        assert_eq!(inbox.ledger(), ["evt-1"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g3_work_that_is_dropped_is_rolled_back() {
    for consumer in both() {
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let message = message("placed", "evt-1");
        let work = begin(&consumer, &mut client, &message).await;
        write(&work, &message).await.unwrap();
        drop(work);
        let work = begin(&consumer, &mut client, &message).await;
        work.commit().await.unwrap();
        assert!(inbox.ledger().is_empty());
    }
}

/// COMMIT reports no error for an aborted transaction. It only rolls back.
#[tokio::test(flavor = "multi_thread")]
async fn g4_an_aborted_or_ended_transaction_is_not_a_success() {
    for statement in ["SELECT 1 / 0", "ROLLBACK", "COMMIT"] {
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let work = begin(
            &Consumer::plain("billing"),
            &mut client,
            &message("placed", "e"),
        )
        .await;
        // The result is ignored, as a careless handler does it.
        let _ = work.batch_execute(statement).await;
        let error = work.commit().await.unwrap_err();
        assert!(
            matches!(error, Error::Database(_)),
            "{statement}: {error:?}"
        );
        assert!(
            ["25P01", "25P02"].contains(&error.sqlstate().unwrap()),
            "{statement}: {error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g11_an_invalid_message_is_an_error_of_its_own() {
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    let long = "x".repeat(1025);
    for consumer in both() {
        for id in ["", &long] {
            let error = consumer
                .begin(&mut client, &message("placed", id))
                .await
                .unwrap_err();
            assert!(matches!(error, Error::InvalidMessage(_)), "{error:?}");
        }
    }
    let undeclared = message("unknown", "evt-1");
    let error = Consumer::sequence("orders")
        .begin(&mut client, &undeclared)
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Database(_)), "{error:?}");
    assert_eq!(error.sqlstate(), Some("42704"));
    assert!(error.to_string().contains("HINT"), "{error}");
}

/// Nobody may put a message aside because the service or the inbox is configured wrongly.
#[tokio::test(flavor = "multi_thread")]
async fn g11_a_wrong_configuration_is_not_the_messages_fault() {
    let inbox = Inbox::new();
    // The end of a new sequence instance is out of range.
    inbox.execute("UPDATE sequence_type SET retention = '300000 years'");
    let mut client = inbox.connect().await;
    for (consumer, sqlstate) in [
        (Consumer::sequence("orders"), "22008"),
        (Consumer::plain(""), "22023"),
        (Consumer::plain("x".repeat(513)), "22001"),
    ] {
        let message = message("placed", "evt-1");
        let error = consumer.begin(&mut client, &message).await.unwrap_err();
        assert!(matches!(error, Error::Database(_)), "{error:?}");
        assert_eq!(error.sqlstate(), Some(sqlstate));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_messages_can_be_taken_without_a_handler() {
    let inbox = Inbox::new();
    let mut client = inbox.connect().await;
    let orders = Consumer::sequence("orders");
    let early = message("paid", "evt-2");
    let Begun::Done(outcome) = orders.begin(&mut client, &early).await.unwrap() else {
        panic!("it has to wait");
    };
    assert_eq!((outcome.status, outcome.released), (Status::Buffered, None));

    let work = begin(&orders, &mut client, &message("placed", "evt-1")).await;
    let released = work.commit().await.unwrap().released;
    assert!(released.is_some());
    let (work, stored) = orders.next(&mut client, released).await.unwrap().unwrap();
    work.commit().await.unwrap();
    assert!(stored.record.is_some());
    assert_eq!((&*stored.id, &stored.payload), ("evt-2", &early.payload));
    assert!(orders.next(&mut client, None).await.unwrap().is_none());
    assert_eq!(inbox.state_of("evt-2"), "PROCESSED");
}

#[tokio::test(flavor = "multi_thread")]
async fn g3_a_future_that_is_dropped_leaves_nothing() {
    for consumer in both() {
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let message = message("placed", "evt-1");
        let (written, is_written) = oneshot::channel();
        let mut written = Some(written);
        let hanging = consumer.process(&mut client, &message, |tx, message| {
            let written = written.take();
            Box::pin(async move {
                write(tx, message).await?;
                written.map(|written| written.send(()));
                pending().await
            })
        });
        tokio::select! {
            result = hanging => panic!("{result:?}"),
            result = is_written => result.unwrap(),
        }
        assert_eq!(
            process(&consumer, &mut client, &message).await.status,
            Status::Processed
        );
        assert_eq!(inbox.ledger(), ["evt-1"]);
    }
}
