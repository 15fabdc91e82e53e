//! `Consumer::new` and `put`: the inbox decides about retries and invalid messages.

use std::time::Duration;

use sequential_inbox_client::{Begun, Consumer, Error, Message, Status};
use serde_json::json;

use crate::setting::{Inbox, message, status, stream, write_all};

#[tokio::test(flavor = "multi_thread")]
async fn a_redelivery_does_not_shorten_the_backoff() {
    let inbox = Inbox::with_stream();
    let consumer = Consumer::new("stream").retry_after(Duration::from_secs(3600));
    // This header only looks like the client's envelope.
    let headers = json!({"sequential_inbox": {"type": "other", "context": "other"}});
    let message = message("any label", "evt-1").headers(headers);
    let mut client = inbox.connect().await;
    assert_eq!(
        consumer.fail(&mut client, &message, "no").await.unwrap(),
        None
    );
    assert_eq!(
        status(&consumer, &mut client, &message).await,
        Status::NotTaken
    );
    inbox.make_due();
    drop(consumer.next(&mut client, None).await.unwrap().unwrap());
    let (work, stored) = consumer.next(&mut client, None).await.unwrap().unwrap();
    assert_eq!(stored.message_type, "any label");
    work.commit().await.unwrap();
    assert!(consumer.next(&mut client, None).await.unwrap().is_none());
    assert!(matches!(
        consumer.begin(&mut client, &message).await,
        Ok(Begun::Done(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn g8_invalid_messages_become_dead_letters_and_block_no_batch() {
    let long = "x".repeat(1025);
    let messages = [
        message("placed", "evt-1"),
        message("placed", "").context("a"),
        message("placed", &long).context("b"),
        message("placed", "long context").context(&long),
        message("unknown", "undeclared").context("c"),
        message("placed", "evt-2").context("\0"),
    ];
    for is_put in [false, true] {
        let inbox = Inbox::new();
        let (orders, mut client) = (Consumer::new("orders"), inbox.connect().await);
        for is_new in [true, false] {
            let are_new = if is_put {
                orders.put_batch(&mut client, &messages).await.unwrap()
            } else {
                let results = orders
                    .process_batch(&mut client, &messages, write_all)
                    .await;
                results
                    .into_iter()
                    .map(|it| it.unwrap().status != Status::NotTaken)
                    .collect()
            };
            assert_eq!(are_new, [is_new; 6]);
        }
        orders.sweep_batch(&mut client, write_all).await.unwrap();
        assert_eq!((inbox.count("ledger"), inbox.dead_letters().len()), (2, 4));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn g11_a_wrong_configuration_is_an_error_and_no_dead_letter() {
    let inbox = Inbox::new();
    let (mut client, messages) = (inbox.connect().await, stream(2, 2));
    for consumer in [Consumer::new("undeclared"), Consumer::new("")] {
        for result in consumer
            .process_batch(&mut client, &messages, write_all)
            .await
        {
            assert!(matches!(result, Err(Error::Database(_))), "{result:?}");
        }
        let result = consumer.put_batch(&mut client, &messages).await;
        assert!(matches!(result, Err(Error::Database(_))), "{result:?}");
    }
    assert_eq!(inbox.count("sequenced_message"), 0);
}

/// `Consumer::new` also gets what the other two have stored, as in a rolling deployment.
#[tokio::test(flavor = "multi_thread")]
async fn a_stored_message_comes_back_as_it_was_even_if_it_is_empty_or_a_tombstone() {
    let inbox = Inbox::with_stream();
    let mut client = inbox.connect().await;
    let mut ids = (0..).map(|n: u32| n.to_string());
    for (consumer, label, context) in [
        (Consumer::new("stream"), "label", Some("a")),
        (Consumer::new("stream"), "label", None),
        (Consumer::plain("stream"), "label", Some("a")),
        (Consumer::sequence("stream"), "stream", Some("a")),
        (Consumer::sequence("stream"), "label", None),
    ] {
        for (is_put, is_tombstone) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut message = Message::new(label, ids.next().unwrap(), b"")
                .key(b"\xff")
                .headers(json!([1]));
            message.context = context.map(Into::into);
            message.is_tombstone = is_tombstone;
            if is_put {
                assert!(consumer.put(&mut client, &message).await.unwrap());
                assert!(!consumer.put(&mut client, &message).await.unwrap());
            } else {
                consumer.fail(&mut client, &message, "no").await.unwrap();
                inbox.make_due();
            }
            let mut seen = Vec::new();
            Consumer::new("stream")
                .retry_after(Duration::ZERO)
                .sweep(&mut client, |_, stored| {
                    seen.push(stored.clone());
                    assert!(seen.len() > 1, "it fails once");
                    Box::pin(async { Ok(()) })
                })
                .await
                .unwrap();
            for stored in &mut seen {
                stored.record = None;
            }
            assert_eq!(seen, [message.clone(), message]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_from_put_can_fail_without_a_handler() {
    for consumer in [Consumer::new, Consumer::plain].map(|new| new("billing").give_up_after(1)) {
        let inbox = Inbox::new();
        let (mut client, message) = (inbox.connect().await, Message::new("placed", "evt-1", b""));
        consumer.put(&mut client, &message).await.unwrap();
        let (_, stored) = consumer.next(&mut client, None).await.unwrap().unwrap();
        consumer.fail(&mut client, &stored, "no").await.unwrap();
        assert_eq!(inbox.dead_letters(), ["evt-1|1|no"]);
    }
}

/// Only this consumer finds the inbox through it.
#[tokio::test(flavor = "multi_thread")]
async fn a_handler_may_change_the_search_path() {
    let inbox = Inbox::new();
    let (orders, mut client) = (Consumer::new("orders"), inbox.connect().await);
    let Ok(Begun::Work(work)) = orders.begin(&mut client, &message("placed", "evt-1")).await else {
        panic!("it is new");
    };
    work.batch_execute("SET LOCAL search_path = ''")
        .await
        .unwrap();
    work.commit().await.unwrap();
}
