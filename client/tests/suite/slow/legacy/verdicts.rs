//! Handlers that ask for a dead letter or for a later time, and what they know of their message.

use std::time::Duration;

use sequential_inbox_client::{Consumer, HandlerError, Message, Status};
use serde::Deserialize;

use crate::setting::{HOUR, Inbox, all, assert_stream, message, status, stream, write, write_all};

#[derive(Debug, PartialEq, Deserialize)]
struct Payment<'a> {
    currency: &'a str,
}

#[derive(Debug, thiserror::Error)]
#[error("billing failed")]
struct BillingError(#[source] HandlerError);

#[test]
fn json_borrows_from_the_payload_and_a_tombstone_is_null() {
    let message = Message::new("paid", "evt-1", br#"{"currency": "EUR"}"#);
    assert_eq!(message.json::<Payment<'_>>().unwrap().currency, "EUR");
    let tombstone = Message::tombstone("paid", "evt-2");
    assert_eq!(tombstone.json::<Option<Payment<'_>>>().unwrap(), None);
    assert!(
        Message::new("paid", "evt-3", b"")
            .json::<Option<Payment<'_>>>()
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_json_is_a_dead_letter_at_once_even_in_an_error_of_the_handler() {
    for consumer in all() {
        let inbox = Inbox::new();
        let mut client = inbox.connect().await;
        let outcome = consumer
            .process(&mut client, &message("placed", "evt-1"), |tx, message| {
                Box::pin(async move {
                    write(tx, message).await?;
                    message.json::<Payment<'_>>().map_err(BillingError)?;
                    Ok(())
                })
            })
            .await;
        assert_eq!(outcome.unwrap().status, Status::DeadLetter);
        assert_eq!(
            inbox.dead_letters(),
            ["evt-1|1|billing failed: expected value at line 1 column 1"]
        );
        assert!(inbox.ledger().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_postponed_message_uses_no_attempt_and_comes_back_whole() {
    for consumer in all() {
        let (consumer, inbox) = (consumer.give_up_after(1), Inbox::new());
        let (mut client, sent) = (
            inbox.connect().await,
            message("placed", "evt-1").key(b"key"),
        );
        let outcome = consumer
            .process(&mut client, &sent, |tx, message| {
                Box::pin(async move {
                    write(tx, message).await?;
                    Err(message.postponed(HOUR))
                })
            })
            .await;
        assert_eq!(outcome.unwrap().status, Status::Postponed);
        let waiting = "sequenced_message WHERE attempts = 0
            AND next_attempt_at - now() BETWEEN '55 minutes' AND '1 hour'";
        assert_eq!(inbox.count(waiting), 1);

        inbox.make_due();
        let mut seen = Vec::new();
        for is_last in [false, false, true] {
            inbox.wait_for(1, "sequenced_message WHERE next_attempt_at <= now()");
            let once = consumer.clone().drain_limit(1);
            let sweep = once.sweep(&mut client, |tx, message| {
                seen.push(message.clone());
                Box::pin(async move {
                    write(tx, message).await?;
                    is_last
                        .then_some(())
                        .ok_or_else(|| message.postponed(Duration::ZERO))
                })
            });
            let swept = sweep.await.unwrap();
            assert_eq!((swept.processed, swept.failed), (is_last.into(), 0));
        }
        for mut message in seen {
            message.record = None;
            assert_eq!((message.attempts, &message), (0, &sent));
        }
        assert_eq!(inbox.ledger(), ["evt-1"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_message_can_be_postponed_while_it_is_drained() {
    let inbox = Inbox::new();
    let (orders, mut client) = (Consumer::sequence("orders"), inbox.connect().await);
    assert_eq!(
        status(&orders, &mut client, &message("paid", "evt-2")).await,
        Status::Buffered
    );
    let result = orders
        .process(&mut client, &message("placed", "evt-1"), |tx, message| {
            Box::pin(async move {
                write(tx, message).await?;
                (message.id == "evt-1")
                    .then_some(())
                    .ok_or_else(|| message.postponed(HOUR))
            })
        })
        .await;
    assert_eq!(result.unwrap().status, Status::Processed);
    assert_eq!(
        inbox.count("sequenced_message WHERE attempts = 0 AND next_attempt_at > now()"),
        1
    );
    assert_eq!(inbox.ledger(), ["evt-1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn g6_in_a_batch_both_name_their_message_and_hold_back_its_context() {
    let inbox = Inbox::with_stream();
    let (consumer, mut client) = (Consumer::new("stream"), inbox.connect().await);
    let mut calls = 0;
    let results = consumer
        .process_batch(&mut client, &stream(9, 3), |tx, messages| {
            calls += 1;
            Box::pin(async move {
                for message in messages {
                    match &*message.id {
                        "000" => return Err(message.postponed(HOUR)),
                        "001" => return Err(message.failed_permanently("no")),
                        _ => write(tx, message).await?,
                    }
                }
                Ok(())
            })
        })
        .await;
    let statuses: Vec<_> = results.into_iter().map(|it| it.unwrap().status).collect();
    assert_eq!(
        statuses[..4],
        [
            Status::Postponed,
            Status::DeadLetter,
            Status::Processed,
            Status::NotTaken
        ]
    );
    assert_eq!(calls, 3);
    assert_eq!(inbox.ledger(), ["002", "005", "008"]);

    inbox.make_due();
    inbox.execute("SELECT inbox_retry(id) FROM inbox_dead_letters");
    consumer.sweep_batch(&mut client, write_all).await.unwrap();
    assert_stream(&inbox.ledger(), 9, 3);
}
