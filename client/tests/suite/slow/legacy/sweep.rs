//! How much a sweep or a drain takes.

use std::time::Duration;

use sequential_inbox_client::Consumer;
use tokio_util::sync::CancellationToken;

use crate::setting::{BLOCKED, Inbox, assert_stream, poisoned, process, stream, write, write_all};

#[tokio::test(flavor = "multi_thread")]
async fn each_call_stops_at_the_drain_limit_and_the_next_one_continues() {
    let inbox = Inbox::with_stream();
    let (mut client, messages) = (inbox.connect().await, stream(15, 1));
    let consumer = Consumer::sequence("stream").drain_limit(3);
    consumer
        .fail(&mut client, &messages[0], "no")
        .await
        .unwrap();
    _ = consumer
        .process_batch(&mut client, &messages[1..], write_all)
        .await;

    process(&consumer, &mut client, &messages[0]).await;
    assert_eq!(inbox.count("ledger"), 1 + 3);
    _ = consumer
        .process_batch(&mut client, &messages[13..], write_all)
        .await;
    assert_eq!(inbox.count("ledger"), 1 + 6);
    let swept = consumer
        .sweep(&mut client, |tx, it| Box::pin(write(tx, it)))
        .await
        .unwrap();
    assert_eq!((swept.processed, swept.more), (3, true));
    for expected in [(3, true), (2, false)] {
        let swept = consumer.sweep_batch(&mut client, write_all).await.unwrap();
        assert_eq!((swept.processed, swept.more), expected);
    }
    assert_stream(&inbox.ledger(), 15, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_drains_only_its_own_contexts() {
    let inbox = Inbox::with_stream();
    let (mut client, messages) = (inbox.connect().await, stream(4, 2));
    let consumer = Consumer::sequence("stream");
    for message in &messages[..2] {
        consumer.fail(&mut client, message, "no").await.unwrap();
    }
    _ = consumer
        .process_batch(&mut client, &messages[2..], write_all)
        .await;
    inbox.make_due();
    _ = consumer
        .process_batch(&mut client, &messages[..1], write_all)
        .await;
    assert_eq!(inbox.ledger(), ["000", "002"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_sweep_leaves_no_lease_behind() {
    let inbox = Inbox::with_stream();
    let (mut client, stop) = (inbox.connect().await, CancellationToken::new());
    let consumer = Consumer::new("stream").stop_with(stop.clone());
    consumer
        .put_batch(&mut client, &stream(6, 2))
        .await
        .unwrap();
    let sweep = consumer.sweep(&mut client, |tx, it| {
        stop.cancel();
        Box::pin(write(tx, it))
    });
    assert_eq!(sweep.await.unwrap().processed, 1);
    Consumer::new("stream")
        .sweep_batch(&mut client, write_all)
        .await
        .unwrap();
    assert_stream(&inbox.ledger(), 6, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_that_is_stopped_during_its_poll_gives_the_messages_back() {
    let inbox = Inbox::with_stream();
    let (mut client, stop) = (inbox.connect().await, CancellationToken::new());
    let consumer = Consumer::new("stream").lease(Duration::from_secs(3600));
    consumer
        .put_batch(&mut client, &stream(6, 2))
        .await
        .unwrap();
    let blocker = inbox.connect().await;
    blocker
        .batch_execute("BEGIN; LOCK sequenced_message")
        .await
        .unwrap();
    let stopped = consumer.clone().stop_with(stop.clone());
    let sweep = tokio::spawn(async move { stopped.sweep_batch(&mut client, write_all).await });
    inbox.wait_for(1, BLOCKED);
    stop.cancel();
    drop(blocker);
    assert_eq!(sweep.await.unwrap().unwrap().processed, 0);
    let swept = consumer
        .sweep_batch(&mut inbox.connect().await, write_all)
        .await;
    assert_eq!(swept.unwrap().processed, 6);
    assert_stream(&inbox.ledger(), 6, 2);
}

/// Without its payload, the inbox refuses it as a new message.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_deleted_after_the_poll_is_sent_whole() {
    let inbox = Inbox::with_stream();
    let (consumer, mut client) = (Consumer::new("stream"), inbox.connect().await);
    consumer
        .put_batch(&mut client, &stream(2, 2))
        .await
        .unwrap();
    let other = &inbox.connect().await;
    let sweep = consumer.sweep_batch(&mut client, |tx, messages| {
        Box::pin(async move {
            if messages.len() == 2 {
                // The error releases the transaction's locks.
                _ = tx.batch_execute("SELECT 1 / 0").await;
                other.batch_execute("SELECT inbox_reset()").await?;
                return Err("the halves are taken again".into());
            }
            poisoned(tx, messages, &["001"], false).await
        })
    });
    sweep.await.unwrap();
    assert_eq!(
        inbox.count("sequenced_message WHERE attempts = 1 AND payload = 'SECRET'"),
        1
    );
    assert_eq!(inbox.ledger(), ["000"]);
}

/// A poll ends at 16 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_goes_on_after_a_short_poll() {
    let inbox = Inbox::with_stream();
    inbox.execute(
        "SELECT inbox_put('stream', n::text, n::text, payload_text => repeat('x', 17 << 20))
         FROM generate_series(1, 2) AS n",
    );
    let (consumer, mut client) = (Consumer::new("stream"), inbox.connect().await);
    let consumer = consumer.drain_limit(usize::MAX);
    let swept = consumer.sweep_batch(&mut client, write_all).await;
    assert_eq!(swept.unwrap().processed, 2);
}
