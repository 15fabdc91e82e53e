//! Workers process stored messages on many connections.

use std::{
    future::pending,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    time::Duration,
};

use deadpool_postgres::Pool;
use inbox_test_support::{Database, start_cluster, wait_for};
use sequential_inbox_client::{Error, HandlerError, Message, consumer::Consumer};
use sqlx::PgConnection;
use tokio::{
    runtime::Runtime,
    task::{JoinHandle, block_in_place, spawn_blocking},
};
use tokio_postgres::{Client, Transaction, types::Type};
use tokio_util::sync::CancellationToken;

use crate::{
    consumer::{self, inbox, sqlx_pool},
    proxy::Proxy,
    setting::{BLOCKED, HOUR, Inbox, assert_stream, stream, write},
};

fn consumer(pool: Pool) -> Consumer<Pool> {
    let handler =
        async |db: &mut Transaction<'_>, message: &Message<'_>, (): ()| write(db, message).await;
    inbox(pool).consumer("stream", handler, ()).lease(HOUR)
}

/// Puts messages. Their handlers wait until the returned session is dropped.
async fn put_blocked(database: &Inbox, messages: &[Message<'_>]) -> Client {
    let (feeder, blocker) = (consumer(database.pool(1)), database.connect().await);
    for message in messages {
        feeder.put(message).await.unwrap();
    }
    let lock = "BEGIN; LOCK ledger IN SHARE MODE";
    blocker.batch_execute(lock).await.unwrap();
    blocker
}

#[tokio::test(flavor = "multi_thread")]
async fn g6_two_teams_keep_the_order_while_messages_arrive_and_fail() {
    async fn handler(db: &mut PgConnection, message: &Message<'_>, (): ()) -> anyhow::Result<()> {
        consumer::write(db, message, ()).await?;
        anyhow::ensure!(message.attempts > 0 || !message.id.ends_with('7'));
        Ok(())
    }
    let (database, stop) = (Inbox::with_stream(), CancellationToken::new());
    let new = || inbox(sqlx_pool(&database)).consumer("stream", handler, ());
    let teams = [new(), new()].map(|it| {
        let team = it.lease(HOUR).backoff(Duration::ZERO);
        tokio::spawn(team.work(4, stop.clone().cancelled_owned()))
    });
    let feeder = new();
    for message in stream(300, 11) {
        feeder.put(&message).await.unwrap();
    }
    database.wait_for(0, "sequenced_message");
    stop.cancel();
    for team in teams {
        team.await.unwrap().unwrap();
    }
    assert_stream(&database.ledger(), 300, 11);
}

#[tokio::test(flavor = "multi_thread")]
async fn g3_workers_survive_a_database_crash_and_blame_no_message() {
    let (cluster, stop) = (block_in_place(start_cluster), CancellationToken::new());
    let database = Inbox::with_stream_in(block_in_place(|| Database::on(&cluster)));
    let _blocker = put_blocked(&database, &stream(30, 6)).await;
    let pool = database.pool(4);
    let consumer = consumer(pool.clone()).max_attempts(1);
    let workers = tokio::spawn(consumer.work(4, stop.clone().cancelled_owned()));
    database.wait_for(4, BLOCKED);
    block_in_place(|| {
        cluster.stop_immediate().unwrap();
        // A worker that got a new connection at once would record a failure.
        wait_for("the workers to find the server down", || {
            let status = pool.status();
            (status.size == 0 && status.waiting == 0).then_some(())
        });
        cluster.start().unwrap();
    });
    // The interrupted messages are given back, an hour before their leases would expire.
    database.wait_for(30, "ledger");
    stop.cancel();
    workers.await.unwrap().unwrap();
    assert_stream(&database.ledger(), 30, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn g11_work_needs_a_worker() {
    let database = Inbox::empty();
    let result = consumer(database.pool(1)).work(0, pending::<()>()).await;
    assert!(result.unwrap_err().to_string().contains("at least 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_has_one_handler_in_a_database() {
    async fn pay(db: &mut Transaction<'_>, it: &Message<'_>, _: &str) -> Result<(), HandlerError> {
        write(db, it).await
    }
    /// Returns once the workers have run a message.
    async fn start(
        database: &Inbox,
        consumer: &Consumer<Pool>,
        stop: &CancellationToken,
    ) -> JoinHandle<Result<(), Error>> {
        let effects = database.count("ledger");
        let message = Message::new("paid", effects.to_string(), b"").context("a");
        consumer.put(&message).await.unwrap();
        let workers = tokio::spawn(consumer.work(1, stop.clone().cancelled_owned()));
        database.wait_for(effects + 1, "ledger");
        workers
    }
    let (database, elsewhere) = (Inbox::with_stream(), Inbox::with_stream());
    let tenant = |name| inbox(database.pool(2)).consumer("stream", pay, name);
    let (first, stop) = (tenant("a"), CancellationToken::new());
    let workers = start(&database, &first, &stop).await;
    for second in [consumer(database.pool(2)), tenant("b")] {
        let error = second.work(2, pending::<()>()).await.unwrap_err();
        assert!(error.to_string().contains("already works as"), "{error}");
    }

    // A clone may work beside it, and so may the same handler in a runtime of its own. They have passed the check once
    // their poll waits for the lock.
    let blocker = database.connect().await;
    blocker
        .batch_execute("BEGIN; LOCK sequenced_message")
        .await
        .unwrap();
    let clone = tokio::spawn(first.clone().work(1, stop.clone().cancelled_owned()));
    let own = tenant("a").work(1, stop.clone().cancelled_owned());
    let thread = spawn_blocking(|| Runtime::new().unwrap().block_on(own));
    database.wait_for(3, BLOCKED);
    drop(blocker);
    let other = start(&elsewhere, &consumer(elsewhere.pool(2)), &stop).await;
    stop.cancel();
    for it in [workers, clone, thread, other] {
        it.await.unwrap().unwrap();
    }

    let stop = CancellationToken::new();
    let successor = start(&database, &consumer(database.pool(2)), &stop).await;
    stop.cancel();
    successor.await.unwrap().unwrap();
}

/// A poll ends at 16 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn a_short_poll_does_not_mean_that_nothing_is_due() {
    let database = Inbox::with_stream();
    let large = |id| Message::new("stream", id, vec![0; 17 << 20]).context(id);
    let blocker = put_blocked(&database, &["a", "b", "c"].map(large)).await;
    let all_have_started = async {
        database.wait_for(3, BLOCKED);
        drop(blocker);
    };
    let consumer = consumer(database.pool(4)).poll_interval(HOUR);
    consumer.work(4, all_have_started).await.unwrap();
    assert_eq!(database.count("ledger"), 3);
}

/// The first handler that is second in a transaction becomes the culprit, also when it runs again.
#[tokio::test(flavor = "multi_thread")]
async fn g5_a_handler_that_breaks_its_batch_harms_no_other_message() {
    type State = Arc<(&'static str, AtomicI64, OnceLock<String>)>;
    async fn handler(
        db: &mut Transaction<'_>,
        message: &Message<'_>,
        state: State,
    ) -> anyhow::Result<()> {
        let (fault, last, culprit) = &*state;
        let insert = "INSERT INTO ledger VALUES ($1) RETURNING txid_current()";
        let row = db
            .query_typed_one(insert, &[(&message.id, Type::TEXT)])
            .await?;
        let transaction = row.get(0);
        if last.swap(transaction, SeqCst) == transaction {
            culprit.get_or_init(|| message.id.to_string());
        }
        if culprit.get().is_some_and(|it| *it == message.id) {
            _ = db.batch_execute(fault).await;
        }
        Ok(())
    }
    let disconnect = "SELECT pg_terminate_backend(pg_backend_pid())";
    for fault in ["ROLLBACK", "SELECT 1 / 0", disconnect] {
        let (database, mut sent) = (Inbox::new(), 0);
        let state = State::new((fault, 0.into(), OnceLock::new()));
        let billing = inbox(database.pool(1)).consumer("billing", handler, state.clone());
        let billing = billing.lease(HOUR).max_attempts(1).batch_size(8);
        // A slow machine needs more rounds until the workers use batches, and new ones try them sooner.
        while database.count("inbox_dead_letters") == 0 {
            assert!(sent < 2000, "no batch has reached its second handler");
            database.execute(&format!(
                "SELECT inbox_put('billing', ({sent} + n)::text, NULL, '') FROM generate_series(1, 20) AS n"
            ));
            sent += 20;
            let drained = async { database.wait_for(0, "inbox_messages WHERE status <> 'dead'") };
            billing.work(1, drained).await.unwrap();
        }
        let (culprit, dead) = (state.2.get().unwrap(), database.dead_letters());
        assert!(
            dead.len() == 1 && dead[0].starts_with(&format!("{culprit}|1|")),
            "{dead:?}"
        );
        for effects in ["ledger", "(SELECT DISTINCT * FROM ledger) AS l"] {
            assert_eq!(database.count(effects), sent - 1, "{fault}");
        }
    }
}

/// The round trips are BEGIN, the poll, and its COMMIT.
#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_during_the_commit_of_a_poll_leaves_no_lease() {
    let database = Inbox::with_stream();
    let _blocker = put_blocked(&database, &stream(1, 1)).await;
    let proxy = Proxy::start(&database);
    let (commit, mut held) = (proxy.hold(3), None);
    let consumer = consumer(proxy.deadpool()).shutdown_timeout(Duration::ZERO);
    let leased = "inbox_messages WHERE leased_until > now()";
    let stop = async {
        held = commit.await.ok();
        database.wait_for(1, leased);
    };
    consumer.work(1, stop).await.unwrap();
    assert_eq!(database.count(leased), 0);
    drop(held);
}
