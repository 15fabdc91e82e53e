//! Outages and shutdowns with sweeps and with sqlx. The conformance suite has `work` with tokio-postgres.

use std::{
    future::pending,
    sync::{Arc, mpsc},
    time::Duration,
};

use inbox_test_support::{cluster, wait_for};
use sequential_inbox_client::Consumer;
use sqlx::{Connection, PgPool, postgres::PgPoolOptions};
use tokio::{
    io,
    net::{TcpListener, TcpStream},
    sync::{Barrier, Notify},
    task::block_in_place,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{
    drivers::sqlx_options,
    setting::{BLOCKED, HOUR, Inbox, stream, write},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_gives_back_what_the_last_one_has_lost_but_not_twice() {
    let (inbox, consumer) = (Inbox::with_stream(), Consumer::new("stream").lease(HOUR));
    consumer
        .put(&mut inbox.connect().await, &stream(1, 1)[0])
        .await
        .unwrap();
    let mut have_run = Vec::new();
    for _ in 0..3 {
        let mut client = inbox.connect().await;
        let sweep = consumer.sweep(&mut client, |tx, _| {
            let end = "SELECT pg_terminate_backend(pg_backend_pid())";
            Box::pin(async move { Ok(tx.batch_execute(end).await?) })
        });
        have_run.push(sweep.await.is_err());
    }
    assert_eq!(have_run, [true, true, false]);
    let leased =
        "sequenced_message WHERE leased_until > now() AND attempts = 0 AND NOT leased_alone";
    assert_eq!(inbox.count(leased), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lasting_sweep_polls_again_soon_and_is_alive() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = Consumer::new("stream")
        .stop_with(stop.clone())
        .poll_interval(HOUR);
    let (sweeper, mut client) = (consumer.clone(), inbox.connect().await);
    assert!(!consumer.is_alive());
    let sweep = tokio::spawn(async move {
        sweeper
            .sweep_until_stopped(&mut client, |tx, it| Box::pin(write(tx, it)))
            .await
    });
    inbox.wait_for(1, "pg_stat_activity WHERE datname = current_database() AND state = 'idle' AND query ~ 'inbox_poll'");
    assert!(consumer.is_alive());
    inbox.execute("SELECT inbox_put('stream', 'evt-1', 'a', '')");
    inbox.wait_for(1, "ledger");
    stop.cancel();
    assert_eq!(sweep.await.unwrap().unwrap().processed, 1);
    assert!(!consumer.is_alive());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_blocks_the_task_holds_all_workers() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = Consumer::new("stream")
        .stop_with(stop.clone())
        .lease(Duration::from_secs(1));
    let (team, pool, (release, released)) =
        (consumer.clone(), inbox.pool(4), mpsc::channel::<()>());
    let workers = tokio::spawn(async move {
        let released = std::sync::Mutex::new(released);
        let working = team.work(
            || pool.get(),
            4,
            |_, _| {
                _ = block_in_place(|| released.lock().unwrap().recv());
                Box::pin(async { Ok(()) })
            },
        );
        working.await
    });
    let becomes = |is_alive| {
        block_in_place(|| {
            wait_for("a probe", || {
                (consumer.is_alive() == is_alive).then_some(())
            })
        })
    };
    becomes(true);
    consumer
        .put(&mut inbox.connect().await, &stream(1, 1)[0])
        .await
        .unwrap();
    becomes(false);
    drop(release);
    becomes(true);
    stop.cancel();
    workers.await.unwrap().unwrap();
}

/// sqlx can neither cancel a statement nor close a borrowed connection.
#[tokio::test(flavor = "multi_thread")]
async fn the_shutdown_timeout_ends_a_statement_of_sqlx() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = Consumer::new("stream").stop_with(stop.clone()).lease(HOUR);
    let mut blocker = inbox.connect().await;
    consumer
        .put_batch(&mut blocker, &stream(2, 2))
        .await
        .unwrap();
    blocker
        .batch_execute("BEGIN; LOCK ledger IN SHARE MODE")
        .await
        .unwrap();
    let pool = PgPool::connect_lazy_with(sqlx_options(&inbox));
    let workers = tokio::spawn(async move {
        let consumer = consumer.shutdown_timeout(Duration::from_millis(100));
        let working = consumer.work(
            || pool.acquire(),
            2,
            |tx, _| {
                let insert = sqlx::query("INSERT INTO ledger DEFAULT VALUES");
                Box::pin(async { Ok(insert.execute(tx).await.map(drop)?) })
            },
        );
        working.await
    });
    inbox.wait_for(2, BLOCKED);
    stop.cancel();
    assert_eq!(workers.await.unwrap().unwrap().failed, 0);
    assert_eq!(inbox.count(BLOCKED), 0);
    assert_eq!(
        inbox.count("inbox_poll('stream') WHERE attempts = 0 AND NOT alone"),
        2
    );
}

/// Returns the port of a proxy whose open connections fall silent at the signal.
async fn proxy(silence: Arc<Notify>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect((cluster().host(), cluster().port()))
                .await
                .unwrap();
            let silence = Arc::clone(&silence);
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = silence.notified() => drop(server),
                    _ = io::copy_bidirectional(&mut client, &mut server) => return,
                }
                pending::<()>().await;
            });
        }
    });
    port
}

/// The pool is set up as the manual says. If each half of the batch waited for its own deadline, the
/// call would take half an hour.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_gives_up_on_a_silent_connection_and_sqlx_replaces_it() {
    let (inbox, silence) = (Inbox::with_stream(), Arc::new(Notify::new()));
    let options = sqlx_options(&inbox)
        .host("127.0.0.1")
        .port(proxy(Arc::clone(&silence)).await);
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .after_release(|it, _| {
            Box::pin(async { Ok(timeout(Duration::from_secs(5), it.ping()).await.is_ok()) })
        })
        .connect_lazy_with(options);
    let (consumer, messages) = (Consumer::new("stream"), stream(100, 100));
    for is_silent in [true, false] {
        let mut connection = pool.acquire().await.unwrap();
        if is_silent {
            silence.notify_waiters();
        }
        let batch = consumer.process_batch(&mut connection, &messages, |_, _| {
            Box::pin(async { Ok(()) })
        });
        let results = timeout(Duration::from_secs(120), batch).await.unwrap();
        assert!(
            results.iter().all(|it| it.is_err() == is_silent),
            "{results:?}"
        );
    }
}

/// All workers share one task, so the healthy handler cannot go on while the other one blocks.
#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_blocks_does_not_use_up_the_timeout_of_others() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = Consumer::new("stream").stop_with(stop.clone()).lease(HOUR);
    let consumer = consumer.timeout(TIMEOUT).give_up_after(1);
    consumer
        .put_batch(&mut inbox.connect().await, &stream(2, 2))
        .await
        .unwrap();
    let (pool, both, has_blocked) = (inbox.pool(2), Barrier::new(2), Notify::new());
    let working = consumer.work(
        || pool.get(),
        2,
        |tx, message| {
            Box::pin(async {
                both.wait().await;
                if message.id == "000" {
                    block_in_place(|| std::thread::sleep(TIMEOUT + Duration::from_secs(1)));
                    has_blocked.notify_one();
                    stop.cancel();
                    return Ok(());
                }
                has_blocked.notified().await;
                write(tx, message).await
            })
        },
    );
    assert_eq!(working.await.unwrap().failed, 0);
    assert_eq!(inbox.ledger(), ["001"]);
}

/// Unlike those of `Inbox`, these workers lease neither runs nor messages for which they have no connection.
#[tokio::test(flavor = "multi_thread")]
async fn only_running_messages_are_leased_and_a_stop_lets_them_finish() {
    const LEASED: &str = "sequenced_message WHERE leased_until > now()";
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = Consumer::new("stream").stop_with(stop.clone()).lease(HOUR);
    let (pool, mut blocker, messages) = (inbox.pool(2), inbox.connect().await, stream(30, 10));
    consumer.put_batch(&mut blocker, &messages).await.unwrap();
    blocker.batch_execute("BEGIN; LOCK ledger").await.unwrap();
    let workers = tokio::spawn(async move {
        let working = consumer.work(|| pool.get(), 4, |tx, it| Box::pin(write(tx, it)));
        working.await
    });
    inbox.wait_for(2, BLOCKED);
    assert_eq!(inbox.count(LEASED), 2);
    stop.cancel();
    drop(blocker);
    assert_eq!(workers.await.unwrap().unwrap().processed, 2);
    assert_eq!(inbox.count(LEASED), 0);
}
