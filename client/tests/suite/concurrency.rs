//! What the conformance suite cannot see of `concurrency`: tasks, spans, cancellation and the pool's timeout.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use bb8_postgres::PostgresConnectionManager;
use deadpool_postgres::Pool;
use inbox_test_support::wait_for;
use sequential_inbox_client::{
    Message,
    consumer::{Consumer, Outcome},
};
use tokio::{sync::Barrier, task::block_in_place, time::sleep};
use tokio_postgres::{NoTls, Transaction};
use tracing::{Instrument, Span, info_span, instrument::WithSubscriber};
use tracing_subscriber::{Registry, registry::LookupSpan};

use crate::{
    consumer::{inbox, run_payload},
    proxy::Bb8,
    setting::{Inbox, stream},
};

type Counter = Arc<AtomicUsize>;

fn block_until(what: &str, condition: impl Fn() -> bool) {
    block_in_place(|| wait_for(what, || condition().then_some(())));
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_run_on_several_threads_in_the_span_of_the_caller() {
    async fn handler(_: &mut Transaction<'_>, _: &Message<'_>, started: Counter) -> Result<()> {
        started.fetch_add(1, SeqCst);
        block_until("the other handler", || started.load(SeqCst) == 2);
        let outermost = Span::with_subscriber(&Span::current(), |(id, subscriber)| {
            let span = subscriber.downcast_ref::<Registry>()?.span(id)?;
            Some(span.scope().last()?.name())
        });
        ensure!(outermost.flatten() == Some("poll"));
        Ok(())
    }
    let (database, messages) = (Inbox::with_stream(), stream(2, 2));
    let consumer = inbox(database.pool(3))
        .consumer("stream", handler, Counter::default())
        .concurrency(2);
    let call = async {
        consumer
            .process_batch(&messages)
            .instrument(info_span!("poll"))
            .await
    };
    let outcomes = call.with_subscriber(Registry::default()).await;
    assert_eq!(outcomes.unwrap(), [Outcome::Processed; 2]);
    assert_eq!(consumer.process_batch(&[]).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_call_ends_its_handlers_and_starts_no_others() {
    async fn handler(_: &mut Transaction<'_>, _: &Message<'_>, started: Counter) -> Result<()> {
        started.fetch_add(1, SeqCst);
        pending().await
    }
    let (database, started) = (Inbox::with_stream(), Counter::default());
    let consumer = inbox(database.pool(5))
        .consumer("stream", handler, started.clone())
        .concurrency(2);
    let call = tokio::spawn(async move { consumer.process_batch(&stream(8, 4)).await });
    block_until("two handlers", || started.load(SeqCst) == 2);
    call.abort();
    block_until("the tasks to end", || Arc::strong_count(&started) == 1);
    assert_eq!(started.load(SeqCst), 2);
    assert_eq!(database.count("inbox_claims"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_without_ids_do_not_join_their_contexts() {
    async fn handler(_: &mut Transaction<'_>, _: &Message<'_>, started: Counter) -> Result<()> {
        started.fetch_add(1, SeqCst);
        block_until("the other context", || started.load(SeqCst) == 2);
        Ok(())
    }
    let database = Inbox::with_stream();
    let consumer = inbox(database.pool(3))
        .consumer("stream", handler, Counter::default())
        .concurrency(2);
    let message = |id| Message::new("stream", id, b"");
    let messages = [
        message("slow").context("a"),
        message("other").context("b"),
        message("").context("a"),
        message("").context("b"),
        message(""),
    ];
    let (processed, dead) = (Outcome::Processed, Outcome::DeadLetter);
    assert_eq!(
        consumer.process_batch(&messages).await.unwrap(),
        [processed, processed, dead, dead, dead]
    );
}

/// The pool has one permit, which the outer handler's task holds.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_from_a_handler_waits_for_no_permit() {
    async fn outer(_: &mut Transaction<'_>, _: &Message<'_>, inner: Consumer<Pool>) -> Result<()> {
        let messages = ["a", "b"].map(|id| Message::new("noted", id, b"SELECT"));
        ensure!(inner.process_batch(&messages).await? == [Outcome::Processed; 2]);
        Ok(())
    }
    let database = Inbox::with_stream();
    let inbox = inbox(database.pool(2));
    let inner = inbox.consumer("notes", run_payload, ()).concurrency(2);
    let consumer = inbox
        .consumer("stream", outer, inner)
        .concurrency(2)
        .timeout(Duration::from_secs(60));
    let outcomes = consumer.process_batch(&stream(1, 1)).await.unwrap();
    assert_eq!(outcomes, [Outcome::Processed]);
}

async fn forward(
    _: &mut Transaction<'_>,
    message: &Message<'_>,
    (barrier, next): (Arc<Barrier>, Consumer<Pool>),
) -> Result<()> {
    barrier.wait().await;
    let messages =
        ["a", "b"].map(|it| Message::new("noted", format!("{}{it}", message.id), b"SELECT"));
    ensure!(next.process_batch(&messages).await? == [Outcome::Processed; 2]);
    Ok(())
}

/// The handlers on the second pool wait for each other. They then call back to the first, whose only permit is held.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_from_a_handler_keeps_its_concurrency_on_another_pool() {
    let database = Inbox::with_stream();
    let (first, second) = (inbox(database.pool(2)), inbox(database.pool(3)));
    let inner = first.consumer("inner", run_payload, ()).concurrency(2);
    let middle = second
        .consumer("middle", forward, (Barrier::new(2).into(), inner))
        .concurrency(2);
    let outer = first
        .consumer("stream", forward, (Barrier::new(1).into(), middle))
        .concurrency(2)
        .timeout(Duration::from_secs(60));
    let outcomes = outer.process_batch(&stream(1, 1)).await.unwrap();
    assert_eq!(outcomes, [Outcome::Processed]);
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_that_hold_all_permits_can_call_each_others_pools() {
    let (database, both) = (Inbox::with_stream(), Arc::new(Barrier::new(2)));
    let pools = [inbox(database.pool(2)), inbox(database.pool(2))];
    let call = async |from: usize, to: usize| {
        let inner = pools[to].consumer("inner", run_payload, ()).concurrency(2);
        let outer = pools[from]
            .consumer("outer", forward, (Arc::clone(&both), inner))
            .concurrency(2)
            .timeout(Duration::from_secs(60));
        let message = Message::new("noted", from.to_string(), b"");
        assert_eq!(
            outer.process_batch(&[message]).await.unwrap(),
            [Outcome::Processed]
        );
    };
    tokio::join!(call(0, 1), call(1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_concurrency_the_workers_can_have_the_whole_pool() {
    async fn handler(_: &mut Transaction<'_>, _: &Message<'_>, started: Counter) -> Result<()> {
        started.fetch_add(1, SeqCst);
        pending().await
    }
    let (database, started) = (Inbox::with_stream(), Counter::default());
    let consumer = inbox(database.pool(2))
        .consumer("stream", handler, started.clone())
        .shutdown_timeout(Duration::ZERO);
    for message in stream(2, 2) {
        consumer.put(&message).await.unwrap();
    }
    let both_run = async { block_until("two handlers", || started.load(SeqCst) == 2) };
    consumer.work(2, both_run).await.unwrap();
}

/// Others hold the pool's connections: at first all, and then all but one.
#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_of_the_pool_is_an_error_only_if_no_task_has_a_connection() {
    async fn handler(_: &mut Transaction<'_>, _: &Message<'_>, pool: Bb8) -> Result<()> {
        // Both tasks of the first call time out, and one of the second.
        while pool.state().statistics.get_timed_out < 3 {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
    let (database, messages) = (Inbox::with_stream(), stream(4, 4));
    let manager = PostgresConnectionManager::new(database.database().dsn().parse().unwrap(), NoTls);
    let builder = Bb8::builder()
        .max_size(3)
        .min_idle(3)
        .test_on_check_out(false)
        .connection_timeout(Duration::from_millis(200));
    let pool = builder.build(manager).await.unwrap();
    let consumer = inbox(pool.clone())
        .consumer("stream", handler, pool.clone())
        .concurrency(2);
    let mut held = Vec::new();
    for _ in 0..3 {
        held.push(pool.get().await.unwrap());
    }
    let error = consumer.process_batch(&messages).await.unwrap_err();
    assert!(error.to_string().contains("Timed out"), "{error}");
    held.pop();
    assert_eq!(
        consumer.process_batch(&messages).await.unwrap(),
        [Outcome::Processed; 4]
    );
}

/// The pool has one permit. Whichever handler has it can borrow the other connection, so the next one must wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_without_concurrency_leaves_a_connection_free_too() {
    async fn handler(_: &mut Transaction<'_>, _: &Message<'_>, pool: Pool) -> Result<()> {
        // These round trips give another call time to take the connection.
        for _ in 0..20 {
            pool.get().await?.batch_execute("SELECT").await?;
        }
        Ok(())
    }
    let database = Inbox::new();
    let pool = database.pool(2);
    let inbox = inbox(pool.clone());
    let consumer = |name| {
        inbox
            .consumer(name, handler, pool.clone())
            .timeout(Duration::from_secs(60))
    };
    let (concurrent, default) = (consumer("concurrent").concurrency(2), consumer("default"));
    let messages = ["a", "b", "c"].map(|id| Message::new("noted", id, b""));
    let (first, second, third) = tokio::join!(
        concurrent.process_batch(&messages),
        default.process_batch(&messages[1..]),
        default.process(&messages[0]),
    );
    assert_eq!(
        [first.unwrap(), second.unwrap(), vec![third.unwrap()]].concat(),
        [Outcome::Processed; 6]
    );
}
