//! How much a sweep or a drain takes.

use sequential_inbox_client::Consumer;
use tokio_util::sync::CancellationToken;

use crate::setting::{Inbox, assert_stream, process, stream, write, write_all};

#[tokio::test(flavor = "multi_thread")]
async fn each_call_stops_at_the_drain_limit_and_the_next_one_continues() {
    let inbox = Inbox::with_stream();
    let (mut client, messages) = (inbox.connect().await, stream(15, 1));
    let consumer = Consumer::sequence("stream").drain_limit(3);
    consumer
        .fail(&mut client, &messages[0], "no")
        .await
        .unwrap();
    consumer
        .process_batch(&mut client, &messages[1..], write_all)
        .await;

    process(&consumer, &mut client, &messages[0]).await;
    assert_eq!(inbox.count("ledger"), 1 + 3);
    consumer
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
    consumer
        .process_batch(&mut client, &messages[2..], write_all)
        .await;
    inbox.make_due();
    consumer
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
