//! Over a network, the number of requests decides the throughput.

use std::{future::poll_fn, time::Duration};

use inbox_test_support::wait_for;
use sequential_inbox_client::{
    Consumer, HandlerError, Inbox as Schema, Message,
    consumer::{self, Outcome},
};
use sqlx::PgConnection;
use tokio::task::block_in_place;
use tokio_postgres::{AsyncMessage, NoTls, Transaction, error::SqlState};

use crate::{
    proxy::Proxy,
    setting::{Inbox, assert_stream, poisoned, stream, write_all},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_needs_one_round_trip_for_the_inbox() {
    for consumer in [Consumer::new, Consumer::sequence, Consumer::plain].map(|new| new("stream")) {
        let inbox = Inbox::with_stream();
        let proxy = Proxy::start(&inbox).await;
        let (mut client, requests) = (proxy.connect().await, || proxy.traffic().requests);
        let messages = stream(402, 1000);
        // The first message of a type also checks its sequence.
        _ = consumer
            .process_batch(&mut client, &messages[400..401], write_all)
            .await;
        requests();

        let one = consumer.process(&mut client, &messages[401], |_, _| {
            Box::pin(async { Ok(()) })
        });
        one.await.unwrap();
        assert_eq!(requests(), 4, "BEGIN, the inbox, the check, COMMIT");
        for (part, is_named, expected) in [
            (0..100, true, 5),
            // If a failure is named, a check of the transaction comes too.
            (100..200, true, 13),
            (200..300, false, 70),
        ] {
            _ = consumer
                .process_batch(&mut client, &messages[part], |tx, it| {
                    poisoned(tx, it, &["150", "299"], is_named)
                })
                .await;
            assert_eq!(requests(), expected);
        }
        assert_eq!(inbox.count("ledger"), 299);
        consumer
            .put_batch(&mut client, &messages[300..400])
            .await
            .unwrap();
        assert_eq!(requests(), 3, "BEGIN, the inbox, COMMIT");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_swept_or_drained_in_batches() {
    for is_redelivered in [false, true] {
        let inbox = Inbox::with_stream();
        let proxy = Proxy::start(&inbox).await;
        let (mut client, requests) = (proxy.connect().await, || proxy.traffic().requests);
        let (consumer, messages) = (Consumer::sequence("stream"), stream(300, 1));
        consumer
            .fail(&mut client, &messages[0], "no")
            .await
            .unwrap();
        _ = consumer
            .process_batch(&mut client, &messages[1..], write_all)
            .await;
        requests();
        if is_redelivered {
            _ = consumer
                .process_batch(&mut client, &messages[..1], write_all)
                .await;
            assert_eq!(requests(), 5 + 3 * 6 + 1);
        } else {
            inbox.make_due();
            consumer.sweep_batch(&mut client, write_all).await.unwrap();
            assert_eq!(requests(), 3 * 6 + 1);
        }
        assert_stream(&inbox.ledger(), 300, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_content_of_a_stored_message_is_not_sent_back() {
    const SIZE: usize = 100_000;
    let inbox = Inbox::with_stream();
    let consumer = Consumer::new("stream").retry_after(Duration::ZERO);
    let mut messages = stream(4, 2);
    for message in &mut messages {
        message.payload = vec![7; SIZE].into();
        message.key = Some(message.payload.clone());
        message.headers = "7".repeat(SIZE).into();
    }
    consumer
        .put_batch(&mut inbox.connect().await, &messages)
        .await
        .unwrap();

    let proxy = Proxy::start(&inbox).await;
    let mut client = proxy.connect().await;
    let consumer = consumer.give_up_after(2);
    let sweep = consumer.sweep_batch(&mut client, |tx, it| poisoned(tx, it, &["003"], false));
    let swept = sweep.await.unwrap();
    assert_eq!((swept.processed, swept.failed), (3, 2));
    let sent = proxy.traffic().sent_bytes;
    assert!(sent < SIZE, "{sent} bytes");
    assert_eq!(
        inbox.count(&format!("sequenced_message WHERE length(payload) = {SIZE}")),
        1
    );
}

/// Returns the round trips of a message after the first one, with and without a timeout. It waits until the pool
/// has its only connection back.
async fn trips_of<P: consumer::Pool>(
    consumer: consumer::Consumer<P>,
    proxy: &Proxy<'_>,
    wait: impl AsyncFn(),
) -> [usize; 2] {
    let (hasty, mut counts) = (
        consumer.clone().timeout(Duration::from_secs(600)),
        Vec::new(),
    );
    for (consumer, message) in [&consumer, &consumer, &hasty, &hasty]
        .into_iter()
        .zip(stream(4, 4))
    {
        assert_eq!(
            consumer.process(&message).await.unwrap(),
            Outcome::Processed
        );
        wait().await;
        counts.push(proxy.traffic().round_trips);
    }
    [counts[1], counts[3]]
}

#[tokio::test(flavor = "multi_thread")]
async fn process_needs_five_round_trips_with_tokio_postgres() {
    async fn handler(
        db: &mut Transaction<'_>,
        _: &Message<'_>,
        (): (),
    ) -> Result<(), HandlerError> {
        Ok(db.batch_execute("INSERT INTO ledger VALUES ('')").await?)
    }
    let inbox = Inbox::with_stream();
    let proxy = Proxy::start(&inbox).await;
    let consumer = Schema::new(proxy.deadpool())
        .schema("public")
        .consumer("stream", handler, ());
    assert_eq!(
        trips_of(consumer, &proxy, async || {}).await,
        [5; 2],
        "BEGIN, the take, the handler, inbox_done, COMMIT"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn process_needs_five_round_trips_with_sqlx() {
    async fn handler(db: &mut PgConnection, _: &Message<'_>, (): ()) -> sqlx::Result<()> {
        sqlx::query("INSERT INTO ledger VALUES ('')")
            .execute(db)
            .await
            .map(drop)
    }
    let inbox = Inbox::with_stream();
    let proxy = Proxy::start(&inbox).await;
    let pool = proxy.sqlx_pool();
    let wait = async || {
        block_in_place(|| wait_for("the connection", || (pool.num_idle() == 1).then_some(())))
    };
    let consumer = Schema::new(pool.clone())
        .schema("public")
        .consumer("stream", handler, ());
    assert_eq!(
        trips_of(consumer, &proxy, wait).await,
        [5 + 1; 2],
        "the pool pings each connection that it gets back"
    );
    let open = "pg_stat_activity WHERE datname = current_database() AND state ^@ 'idle in'";
    assert_eq!((inbox.count("ledger"), inbox.count(open)), (4, 0));
}

/// Pgpool-II refuses the next BEGIN otherwise. PostgreSQL itself answers such a ROLLBACK with a warning.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_follows_a_commit_only_if_that_has_failed() {
    let inbox = Inbox::with_stream();
    inbox.execute("INSERT INTO ledger VALUES ('001'); ALTER TABLE ledger ADD UNIQUE (entry) INITIALLY DEFERRED");
    let (mut client, mut connection) = tokio_postgres::connect(inbox.database().dsn(), NoTls)
        .await
        .unwrap();
    let warnings = tokio::spawn(async move {
        let mut all = Vec::new();
        while let Some(Ok(AsyncMessage::Notice(notice))) =
            poll_fn(|it| connection.poll_message(it)).await
        {
            all.push(notice.code().clone());
        }
        all
    });
    for message in stream(3, 3) {
        _ = Consumer::new("stream")
            .process_batch(&mut client, &[message], write_all)
            .await;
    }
    drop(client);
    assert_eq!(inbox.count("inbox_messages WHERE attempts = 1"), 1);
    assert_eq!(
        warnings.await.unwrap(),
        [SqlState::NO_ACTIVE_SQL_TRANSACTION]
    );
}
