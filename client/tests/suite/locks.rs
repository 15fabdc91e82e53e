//! A batch never waits long for a lock, and that costs no attempt.

use sequential_inbox_client::{Consumer, Message, Status, inbox};

use crate::setting::{Inbox, assert_stream, stream, write_all};

/// Processes four messages, of which the first needs a lock that is only free from this call of the
/// handler on. Returns the size and the `lock_timeout` of each call.
async fn calls(
    inbox: &Inbox,
    consumer: &Consumer,
    messages: &[Message<'_>],
    free_at: usize,
    hides_error: bool,
) -> String {
    let (mut client, holder) = (inbox.connect().await, &inbox.connect().await);
    holder
        .batch_execute("SELECT pg_advisory_lock(1)")
        .await
        .unwrap();
    let calls = &std::sync::Mutex::new(Vec::new());
    let results = consumer.process_batch(&mut client, messages, |tx, part| {
        Box::pin(async move {
            let limit: String = tx.query_one("SHOW lock_timeout", &[]).await?.get(0);
            calls
                .lock()
                .unwrap()
                .push(format!("{}/{limit}", part.len()));
            if calls.lock().unwrap().len() == free_at {
                holder.batch_execute("SELECT pg_advisory_unlock(1)").await?;
            }
            match tx.batch_execute("SELECT pg_advisory_xact_lock(1)").await {
                Err(error) if hides_error => Err(part[0].failed_permanently(error.to_string())),
                Err(error) => Err(part[0].failed(error)),
                Ok(()) => write_all(tx, part).await,
            }
        })
    });
    assert!(
        results
            .await
            .into_iter()
            .all(|it| it.unwrap().status == Status::Processed)
    );
    calls.lock().unwrap().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_gets_a_second_try_until_that_has_failed() {
    for consumer in [Consumer::new("stream"), Consumer::sequence("stream")] {
        let (inbox, messages) = (Inbox::with_stream(), stream(16, 4));
        let expected = [
            (2, false, "4/20ms 4/500ms"),
            (3, true, "4/20ms 2/20ms 1/0 1/0 2/20ms"),
            (4, false, "4/20ms 4/500ms 2/20ms 1/0 1/0 2/20ms"),
            (2, false, "4/20ms 2/20ms 2/20ms"),
        ];
        for (part, (free_at, hides_error, expected)) in messages.chunks(4).zip(expected) {
            assert_eq!(
                calls(&inbox, &consumer, part, free_at, hides_error).await,
                expected
            );
        }
        assert_stream(&inbox.ledger(), 16, 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_take_of_a_batch_does_not_wait_either() {
    let (inbox, messages) = (Inbox::with_stream(), stream(4, 4));
    let (mut client, mut other) = (inbox.connect().await, inbox.connect().await);
    let holder = other.transaction().await.unwrap();
    assert!(
        inbox::take("stream", &messages[3])
            .run(&holder)
            .await
            .unwrap()
    );
    let batch = tokio::spawn(async move {
        Consumer::new("stream")
            .process_batch(&mut client, &stream(4, 4), write_all)
            .await
    });
    inbox.wait_for(3, "ledger");
    holder.rollback().await.unwrap();
    assert!(batch.await.unwrap().iter().all(Result::is_ok));
    assert_stream(&inbox.ledger(), 4, 4);
}
