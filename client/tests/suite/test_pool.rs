//! An application's test that lends the consumer its connection, and rolls its transaction back.

use std::{mem, time::Duration};

use anyhow::{Result, ensure};
use sequential_inbox_client::{
    Message,
    consumer::{
        Consumer, Isolation,
        Outcome::{NotTaken, Processed, Retry},
        Pool,
    },
};
use sqlx::{AssertSqlSafe, Connection, PgConnection, PgPool, postgres::PgPoolOptions};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_postgres::Transaction;
use tokio_util::sync::CancellationToken;

use crate::{
    consumer::{inbox, write},
    drivers::sqlx_options,
    setting::{HOUR, Inbox, stream},
    spoiled::pool_of_one,
};

const FIXTURE: &str = "INSERT INTO ledger VALUES ('fixture')";
const TIMEOUTS: &str =
    "SELECT concat(current_setting('lock_timeout'), current_setting('statement_timeout'),
    current_setting('idle_in_transaction_session_timeout'))";

/// The first attempt of `005` fails. `select` reads a text on the test's connection.
async fn check<P: Pool>(
    database: &Inbox,
    consumer: Consumer<P>,
    select: impl AsyncFn(&str) -> String,
) {
    let consumer = consumer
        .test_pool(true)
        .batch_size(4)
        .backoff(Duration::ZERO);
    let consumer = consumer.timeout(HOUR).isolation(Isolation::Serializable);
    let (messages, timeouts) = (stream(7, 7), select(TIMEOUTS).await);
    assert_eq!(
        consumer.process_batch(&messages[..4]).await.unwrap(),
        [Processed; 4]
    );
    assert_eq!(
        consumer.process_batch(&messages[..4]).await.unwrap(),
        [NotTaken; 4]
    );
    assert_eq!(consumer.process(&messages[4]).await.unwrap(), Processed);
    assert_eq!(consumer.process(&messages[5]).await.unwrap(), Retry);
    consumer.put(&messages[6]).await.unwrap();
    for message in consumer.poll(10).await.unwrap() {
        assert_eq!(consumer.process(&message).await.unwrap(), Processed);
    }
    let entries = select("SELECT string_agg(entry, ' ' ORDER BY entry) FROM ledger").await;
    assert_eq!(entries, "000 001 002 003 004 005 006 fixture");
    assert_eq!(select(TIMEOUTS).await, timeouts);
    for table in ["ledger", "inbox_claims", "sequenced_message"] {
        assert_eq!(database.count(table), 0, "{table}");
    }
}

async fn check_sqlx(database: &Inbox, pool: PgPool) {
    async fn handler(db: &mut PgConnection, message: &Message<'_>, (): ()) -> Result<()> {
        write(db, message, ()).await?;
        ensure!(message.id != "005" || message.attempts > 0);
        Ok(())
    }
    sqlx::raw_sql(FIXTURE).execute(&pool).await.unwrap();
    let select = async |sql: &str| {
        sqlx::query_scalar(AssertSqlSafe(sql))
            .fetch_one(&pool)
            .await
            .unwrap()
    };
    check(
        database,
        inbox(pool.clone()).consumer("stream", handler, ()),
        select,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sqlx_pool_that_begins_at_its_login_commits_nothing() {
    let database = Inbox::with_stream();
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .after_connect(|it, _| Box::pin(async { it.begin().await.map(mem::forget) }))
        .connect_lazy_with(sqlx_options(&database));
    check_sqlx(&database, pool).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nor_does_one_whose_begin_was_sent_as_sql() {
    let database = Inbox::with_stream();
    let pool = pool_of_one(&database);
    sqlx::raw_sql("BEGIN").execute(&pool).await.unwrap();
    check_sqlx(&database, pool).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nor_does_tokio_postgres() {
    async fn handler(db: &mut Transaction<'_>, message: &Message<'_>, (): ()) -> Result<()> {
        db.execute("INSERT INTO ledger VALUES ($1)", &[&message.id])
            .await?;
        if message.id == "005" && message.attempts == 0 {
            db.batch_execute("SELECT 1 / 0").await?;
        }
        Ok(())
    }
    let database = Inbox::with_stream();
    let pool = database.pool(1);
    let begin = format!("BEGIN; SET lock_timeout = '1h'; {FIXTURE}");
    pool.get()
        .await
        .unwrap()
        .batch_execute(&begin)
        .await
        .unwrap();
    let select = async |sql: &str| {
        pool.get()
            .await
            .unwrap()
            .query_one(sql, &[])
            .await
            .unwrap()
            .get(0)
    };
    check(
        &database,
        inbox(pool.clone()).consumer("stream", handler, ()),
        select,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn parallel_tests_can_work_under_one_name() {
    async fn report(
        _: &mut PgConnection,
        message: &Message<'_>,
        ids: UnboundedSender<String>,
    ) -> Result<()> {
        Ok(ids.send(message.id.to_string())?)
    }
    let (database, stop) = (Inbox::with_stream(), CancellationToken::new());
    let mut all = Vec::new();
    for message in stream(2, 2) {
        let (pool, (sender, mut ids)) = (pool_of_one(&database), unbounded_channel());
        sqlx::raw_sql("BEGIN").execute(&pool).await.unwrap();
        let consumer = inbox(pool).consumer("stream", report, sender);
        let consumer = consumer.test_pool(true);
        consumer.put(&message).await.unwrap();
        let work = consumer.work(1, stop.clone().cancelled_owned());
        all.push(tokio::spawn(work));
        drop(consumer); // so that the channel closes if `work` fails
        assert_eq!(ids.recv().await.as_deref(), Some(&*message.id));
    }
    stop.cancel();
    for work in all {
        work.await.unwrap().unwrap();
    }
}

async fn expect_refusals<P: Pool>(consumer: Consumer<P>) {
    let (consumer, messages) = (consumer.test_pool(true).batch_size(4), stream(4, 4));
    for result in [
        consumer.process(&messages[0]).await.map(drop),
        consumer.process_batch(&messages).await.map(drop),
        consumer.put(&messages[0]).await,
        consumer.poll(1).await.map(drop),
    ] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains("no test has begun a transaction"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordinary_pool_is_refused_and_commits_its_next_write() {
    async fn nothing(_: &mut Transaction<'_>, _: &[Message<'_>], (): ()) -> Result<()> {
        Ok(())
    }
    let database = Inbox::with_stream();
    let (sqlx_pool, deadpool) = (pool_of_one(&database), database.pool(1));
    expect_refusals(inbox(sqlx_pool.clone()).consumer("stream", write, ())).await;
    sqlx::raw_sql(FIXTURE).execute(&sqlx_pool).await.unwrap();
    expect_refusals(inbox(deadpool.clone()).bulk_consumer("stream", nothing, ())).await;
    deadpool
        .get()
        .await
        .unwrap()
        .batch_execute(FIXTURE)
        .await
        .unwrap();
    assert_eq!(database.ledger(), ["fixture"; 2]);
}
