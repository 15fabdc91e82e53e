//! Workers process stored messages on many connections.

use std::{
    collections::HashSet,
    mem,
    sync::{Mutex, OnceLock},
    time::Duration,
};

use deadpool_postgres::Pool;
use inbox_test_support::{Database, start_cluster, wait_for};
use sequential_inbox_client::{Consumer, Error, Swept};
use sqlx::PgPool;
use tokio::{
    sync::{Barrier, Notify},
    task::{JoinHandle, block_in_place},
    time::{sleep, timeout},
};
use tokio_postgres::{Client, types::Type};
use tokio_util::sync::CancellationToken;

use crate::{
    drivers::sqlx_options,
    setting::{BLOCKED, Inbox, assert_stream, stream, write, write_all},
};

const HOUR: Duration = Duration::from_secs(3600);
const LEASED: &str = "sequenced_message WHERE leased_until > now()";

fn consumer(stop: &CancellationToken) -> Consumer {
    let consumer = Consumer::new("stream").stop_with(stop.clone());
    consumer
        .lease(HOUR)
        .poll_interval(Duration::from_millis(20))
}

/// Starts four workers.
fn start(consumer: &Consumer, pool: Pool) -> JoinHandle<Result<Swept, Error>> {
    let consumer = consumer.clone();
    tokio::spawn(async move {
        consumer
            .work(|| pool.get(), 4, |tx, it| Box::pin(write(tx, it)))
            .await
    })
}

/// Puts messages. Their handlers wait until the returned session is dropped.
async fn put_blocked(inbox: &Inbox, count: usize, contexts: usize) -> Client {
    let mut client = inbox.connect().await;
    Consumer::new("stream")
        .put_batch(&mut client, &stream(count, contexts))
        .await
        .unwrap();
    client
        .batch_execute("BEGIN; LOCK ledger IN SHARE MODE")
        .await
        .unwrap();
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn only_running_messages_are_leased_and_a_stop_lets_them_finish() {
    // The limit is the concurrency, then the pool, then the number of contexts.
    for (size, contexts, running) in [(8, 10, 4), (2, 10, 2), (8, 3, 3)] {
        let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
        let blocker = put_blocked(&inbox, 30, contexts).await;
        let pool = inbox.pool(size);
        let workers = start(&consumer(&stop).poll_interval(HOUR), pool.clone());
        inbox.wait_for(running, BLOCKED);
        stop.cancel();
        // A spare worker may still be polling, and would find what the others are about to release.
        block_in_place(|| {
            wait_for("the spare workers to return their connections", || {
                let status = pool.status();
                ((status.size - status.available) as i64 == running).then_some(())
            })
        });
        assert_eq!(inbox.count(LEASED), running);
        drop(blocker);
        assert_eq!(workers.await.unwrap().unwrap().processed as i64, running);
        assert_eq!((inbox.count("ledger"), inbox.count(LEASED)), (running, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_during_a_poll_gives_the_message_back() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let blocker = put_blocked(&inbox, 30, 10).await;
    blocker
        .batch_execute("LOCK sequenced_message")
        .await
        .unwrap();
    let workers = start(&consumer(&stop).poll_interval(HOUR), inbox.pool(4));
    inbox.wait_for(1, &format!("{BLOCKED} AND query ~ 'inbox_poll'"));
    stop.cancel();
    drop(blocker);
    assert_eq!(workers.await.unwrap().unwrap().processed, 0);
    assert_eq!((inbox.count("ledger"), inbox.count(LEASED)), (0, 0));
    assert_eq!(
        inbox.count("inbox_poll('stream', 30) WHERE NOT alone AND attempts = 0"),
        30
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn g6_two_teams_keep_the_order_while_messages_arrive_and_fail() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = consumer(&stop).retry_after(Duration::ZERO);
    let teams = [(); 2].map(|()| {
        let (consumer, pool) = (
            consumer.clone(),
            PgPool::connect_lazy_with(sqlx_options(&inbox)),
        );
        tokio::spawn(async move {
            let seen = Mutex::new(HashSet::new());
            consumer
                .work(
                    || pool.acquire(),
                    4,
                    |tx, message| {
                        Box::pin(async {
                            let insert = sqlx::query("INSERT INTO ledger VALUES ($1)");
                            insert.bind(&*message.id).execute(tx).await?;
                            let is_first = seen.lock().unwrap().insert(message.id.to_string());
                            assert!(!(is_first && message.id.ends_with('7')), "it fails once");
                            Ok(())
                        })
                    },
                )
                .await
        })
    });
    let mut client = inbox.connect().await;
    for part in stream(300, 11).chunks(7) {
        consumer.put_batch(&mut client, part).await.unwrap();
    }
    inbox.wait_for(0, "sequenced_message");
    stop.cancel();
    let (mut processed, mut failed) = (0, 0);
    for team in teams {
        let swept = team.await.unwrap().unwrap();
        processed += swept.processed;
        failed += swept.failed;
    }
    assert!(
        processed == 300 && (30..=60).contains(&failed),
        "{processed} {failed}"
    );
    assert_stream(&inbox.ledger(), 300, 11);
}

#[tokio::test(flavor = "multi_thread")]
async fn put_wakes_an_idle_worker() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let (consumer, mut client) = (consumer(&stop).poll_interval(HOUR), inbox.connect().await);
    let workers = start(&consumer, inbox.pool(4));
    for (count, message) in (1..).zip(stream(5, 5)) {
        consumer.put(&mut client, &message).await.unwrap();
        inbox.wait_for(count, "ledger");
    }
    stop.cancel();
    workers.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn g3_workers_survive_a_database_crash_and_blame_no_message() {
    let (cluster, stop) = (block_in_place(start_cluster), CancellationToken::new());
    let inbox = Inbox::with_stream_in(block_in_place(|| Database::on(&cluster)));
    let _blocker = put_blocked(&inbox, 30, 6).await;
    let pool = inbox.pool(4);
    let workers = start(&consumer(&stop).give_up_after(1), pool.clone());
    inbox.wait_for(4, BLOCKED);
    block_in_place(|| {
        cluster.stop_immediate().unwrap();
        // A worker that got a new connection at once would record a failure.
        wait_for("the workers to find the server down", || {
            let status = pool.status();
            (status.size == 0 && status.waiting == 0).then_some(())
        });
        cluster.start().unwrap();
    });
    // The four interrupted messages are given back, an hour before their leases would expire.
    inbox.wait_for(30, "ledger");
    stop.cancel();
    assert_eq!(workers.await.unwrap().unwrap().failed, 0);
    assert_stream(&inbox.ledger(), 30, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn g11_a_wrong_configuration_ends_the_workers() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let workers = start(&consumer(&stop).in_schema("nowhere"), inbox.pool(4));
    assert_eq!(
        workers.await.unwrap().unwrap_err().sqlstate(),
        Some("3F000")
    );
    assert!(!stop.is_cancelled());
    let pool = inbox.pool(1);
    let result = consumer(&stop)
        .work(|| pool.get(), 0, |tx, it| Box::pin(write(tx, it)))
        .await;
    assert!(result.unwrap_err().to_string().contains("at least 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_hangs_alone_holds_up_the_others_for_one_lease() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = consumer(&stop)
        .lease(Duration::from_secs(1))
        .retry_after(Duration::ZERO);
    let (mut client, messages) = (inbox.connect().await, stream(4, 4));
    consumer.put(&mut client, &messages[0]).await.unwrap();
    // Its consumer crashes.
    assert_eq!(inbox.count("inbox_poll('stream', lease => '0')"), 1);
    inbox.execute("CREATE TABLE gate ()");
    let blocker = inbox.connect().await;
    blocker.batch_execute("BEGIN; LOCK gate").await.unwrap();
    let (team, pool) = (consumer.clone(), inbox.pool(4));
    let workers = tokio::spawn(async move {
        team.work(
            || pool.get(),
            4,
            |tx, it| {
                Box::pin(async move {
                    if it.id == "000" {
                        tx.batch_execute("TABLE gate").await?;
                    }
                    write(tx, it).await
                })
            },
        )
        .await
    });
    inbox.wait_for(1, BLOCKED);
    assert_eq!(inbox.count("sequenced_message WHERE leased_alone"), 1);
    consumer
        .put_batch(&mut client, &messages[1..])
        .await
        .unwrap();
    inbox.wait_for(3, "ledger");
    drop(blocker);
    inbox.wait_for(4, "ledger");
    stop.cancel();
    assert_eq!(workers.await.unwrap().unwrap().failed, 0);
}

/// A poll ends at 16 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn a_short_poll_does_not_mean_that_nothing_is_due() {
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = consumer(&stop).poll_interval(HOUR);
    let put = |ids: &str| {
        inbox.execute(&format!(
            "SELECT inbox_put('stream', n::text, n::text, payload_text => repeat('x', 17 << 20))
             FROM generate_series({ids}) AS n"
        ));
    };
    put("1, 2");
    let (mut client, mut sizes) = (inbox.connect().await, Vec::new());
    let sweep = consumer.sweep_batch(&mut client, |tx, messages| {
        sizes.push(messages.len());
        write_all(tx, messages)
    });
    sweep.await.unwrap();
    assert_eq!(sizes, [1, 1]);

    put("3, 5");
    client
        .batch_execute("BEGIN; LOCK ledger IN SHARE MODE")
        .await
        .unwrap();
    let workers = start(&consumer, inbox.pool(4));
    inbox.wait_for(3, BLOCKED);
    stop.cancel();
    drop(client);
    assert_eq!(workers.await.unwrap().unwrap().processed, 3);
}

/// The first handler that is second in a transaction becomes the culprit, also when it runs again.
#[tokio::test(flavor = "multi_thread")]
async fn g5_a_handler_that_breaks_its_batch_harms_no_other_message() {
    let disconnect = "SELECT pg_terminate_backend(pg_backend_pid())";
    for fault in ["ROLLBACK", "SELECT 1 / 0", disconnect] {
        let (inbox, last, culprit) = (Inbox::new(), Mutex::new(0), OnceLock::new());
        let (pool, mut sent) = (inbox.pool(1), 0);
        // A slow machine needs more rounds until the workers use batches, and new ones try them sooner.
        while inbox.count("inbox_dead_letters") == 0 {
            assert!(sent < 2000, "no batch has reached its second handler");
            inbox.execute(&format!(
                "SELECT inbox_put('billing', ({sent} + n)::text, NULL, '') FROM generate_series(1, 20) AS n"
            ));
            sent += 20;
            let stop = CancellationToken::new();
            let billing = Consumer::new("billing").stop_with(stop.clone());
            let billing = billing.lease(HOUR).give_up_after(1).batch_size(8);
            let working = billing.work(
                || pool.get(),
                1,
                |tx, message| {
                    Box::pin(async {
                        let insert = "INSERT INTO ledger VALUES ($1) RETURNING txid_current()";
                        let row = tx
                            .query_typed_one(insert, &[(&message.id, Type::TEXT)])
                            .await?;
                        let transaction: i64 = row.get(0);
                        if mem::replace(&mut *last.lock().unwrap(), transaction) == transaction {
                            culprit.get_or_init(|| message.id.to_string());
                        }
                        if culprit.get().is_some_and(|it| *it == message.id) {
                            _ = tx.batch_execute(fault).await;
                        }
                        Ok(())
                    })
                },
            );
            let draining = async {
                let client = inbox.connect().await;
                let stored = "SELECT FROM inbox_messages WHERE status <> 'dead'";
                while !client.query(stored, &[]).await.unwrap().is_empty() {
                    sleep(Duration::from_millis(50)).await;
                }
                stop.cancel();
            };
            let both = timeout(Duration::from_secs(120), async {
                tokio::join!(working, draining)
            });
            both.await.unwrap().0.unwrap();
        }
        let (culprit, dead) = (culprit.into_inner().unwrap(), inbox.dead_letters());
        assert!(
            dead.len() == 1 && dead[0].starts_with(&format!("{culprit}|1|")),
            "{dead:?}"
        );
        let effects = (
            inbox.count("ledger"),
            inbox.count("(SELECT DISTINCT * FROM ledger) AS l"),
        );
        assert_eq!(effects, (sent - 1, sent - 1), "{fault}");
    }
}

/// All workers share one task, so the healthy handler cannot go on while the other one blocks.
#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_blocks_does_not_use_up_the_timeout_of_others() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let (inbox, stop) = (Inbox::with_stream(), CancellationToken::new());
    let consumer = consumer(&stop).timeout(TIMEOUT).give_up_after(1);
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
