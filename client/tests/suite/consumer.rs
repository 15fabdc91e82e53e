//! The consumer that has a pool and a handler.

use std::{
    future::pending,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use anyhow::Context;
use bb8_postgres::PostgresConnectionManager;
use inbox_test_support::{pgbouncer::through, wait_for};
use sequential_inbox_client::{
    HandlerError, Inbox, Message, Permanent, Postpone,
    consumer::{Consumer, Isolation, Outcome, Pool},
};
use sqlx::{Connection, PgConnection, PgPool};
use tokio::task::block_in_place;
use tokio_postgres::{NoTls, Transaction};
use tokio_util::sync::CancellationToken;

use crate::{
    drivers::{sqlx_options, sqlx_options_for_pgbouncer},
    setting::{BLOCKED, HOUR, Inbox as Database, assert_stream, stream},
};

const INSERT: &str = "INSERT INTO ledger VALUES ($1)";

pub fn inbox<P: Pool>(pool: P) -> Inbox<P> {
    Inbox::new(pool).schema("public")
}

pub fn sqlx_pool(database: &Database) -> PgPool {
    PgPool::connect_lazy_with(sqlx_options(database))
}

fn bb8_pool(database: &Database) -> bb8::Pool<PostgresConnectionManager<NoTls>> {
    let manager = PostgresConnectionManager::new(database.database().dsn().parse().unwrap(), NoTls);
    bb8::Pool::builder().max_size(1).build_unchecked(manager)
}

pub async fn write(db: &mut PgConnection, message: &Message<'_>, (): ()) -> sqlx::Result<()> {
    sqlx::query(INSERT)
        .bind(&*message.id)
        .execute(db)
        .await
        .map(drop)
}

/// A handler that runs the payload as SQL.
pub async fn run_payload(
    db: &mut Transaction<'_>,
    message: &Message<'_>,
    (): (),
) -> anyhow::Result<()> {
    Ok(db.batch_execute(str::from_utf8(&message.payload)?).await?)
}

async fn with_a_savepoint(
    db: &mut Transaction<'_>,
    message: &Message<'_>,
    prefix: &str,
) -> anyhow::Result<()> {
    let nested = db.transaction().await?;
    nested.execute(INSERT, &[&"undone"]).await?;
    nested.rollback().await?;
    db.execute(INSERT, &[&format!("{prefix}{}", message.id)])
        .await?;
    Ok(())
}

/// Uses each call from a task of its own, as a web server does.
async fn use_each_call<P: Pool>(database: &Database, consumer: Consumer<P>) {
    let (consumer, stop) = (consumer.batch_size(4), CancellationToken::new());
    let workers = tokio::spawn(consumer.work(1, stop.clone().cancelled_owned()));
    let reader = tokio::spawn(async move {
        let messages = stream(6, 2);
        let mut outcomes = vec![consumer.process(&messages[0]).await?];
        outcomes.extend(consumer.process_batch(&messages[..5]).await?);
        consumer.put(&messages[5]).await?;
        consumer
            .process_batch(&[])
            .await
            .map(|none| [outcomes, none].concat())
    });
    let outcomes = Vec::from_iter(
        reader
            .await
            .unwrap()
            .unwrap()
            .iter()
            .map(Outcome::to_string),
    );
    assert_eq!(
        outcomes.join(" "),
        "processed not_taken processed processed processed processed"
    );
    database.wait_for(6, "ledger");
    stop.cancel();
    workers.await.unwrap().unwrap();
    assert!(
        database.ledger().iter().all(|it| it.len() == 4),
        "the state is a prefix"
    );
    assert_stream(&database.ledger(), 6, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_pool_takes_a_plain_handler_with_state_and_savepoints() {
    let database = Database::with_stream();
    use_each_call(
        &database,
        inbox(database.pool(2)).consumer("stream", with_a_savepoint, "+"),
    )
    .await;
    let database = Database::with_stream();
    use_each_call(
        &database,
        inbox(bb8_pool(&database)).consumer("stream", with_a_savepoint, "+"),
    )
    .await;

    let database = Database::with_stream();
    let closure =
        async |db: &mut PgConnection, message: &Message<'_>, prefix: char| -> eyre::Result<()> {
            let mut nested = db.begin().await?;
            sqlx::query(INSERT)
                .bind("undone")
                .execute(&mut *nested)
                .await?;
            drop(nested);
            sqlx::query(INSERT)
                .bind(format!("{prefix}{}", message.id))
                .execute(db)
                .await?;
            Ok(())
        };
    use_each_call(
        &database,
        inbox(sqlx_pool(&database)).consumer("stream", closure, '+'),
    )
    .await;
}

#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error(transparent)]
    Busy(#[from] Postpone),
    #[error("the order is wrong")]
    Wrong(#[from] Permanent),
}

fn decide<E: From<Postpone> + From<Permanent>>(message: &Message<'_>) -> Result<(), E> {
    Err(Postpone::new(Duration::from_secs(message.parse()?)))?
}

#[tokio::test(flavor = "multi_thread")]
async fn postpone_and_permanent_pass_through_each_kind_of_error() {
    async fn handler<E: From<Postpone> + From<Permanent>>(
        _: &mut PgConnection,
        message: &Message<'_>,
        (): (),
    ) -> Result<(), E> {
        decide(message)
    }
    async fn nested(_: &mut PgConnection, message: &Message<'_>, (): ()) -> anyhow::Result<()> {
        decide::<ShopError>(message).context("charging the card")
    }
    let database = Database::new();
    let inbox = inbox(sqlx_pool(&database));
    for consumer in [
        inbox.consumer("anyhow", handler::<anyhow::Error>, ()),
        inbox.consumer("eyre", handler::<eyre::Report>, ()),
        inbox.consumer("thiserror", handler::<ShopError>, ()),
        inbox.consumer("boxed", handler::<HandlerError>, ()),
        inbox.consumer("nested", nested, ()),
    ] {
        for (payload, expected) in [("3600", Outcome::Postponed), ("soon", Outcome::DeadLetter)] {
            let message = Message::new("placed", payload, payload.as_bytes());
            assert_eq!(
                consumer.process(&message).await.unwrap(),
                expected,
                "{consumer:?}"
            );
        }
    }
    assert_eq!(
        database.count("inbox_messages WHERE attempts = 0 AND next_attempt_at > now() + '50 min'"),
        5
    );
    assert_eq!(
        database.count("inbox_dead_letters WHERE last_error ~ 'expected value at line 1'"),
        5
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_handler_runs_at_the_chosen_isolation_level() {
    const NOTE: &str = "INSERT INTO ledger VALUES (current_setting('transaction_isolation'))";
    let database = Database::new();
    database.execute(&format!(
        "ALTER DATABASE {} SET default_transaction_isolation = 'serializable'",
        database.database().name()
    ));
    let with_sqlx = async |db: &mut PgConnection, _: &Message<'_>, (): ()| {
        sqlx::query(NOTE).execute(db).await.map(drop)
    };
    let with_tokio =
        async |db: &mut Transaction<'_>, _: &Message<'_>, (): ()| db.batch_execute(NOTE).await;
    let one = inbox(sqlx_pool(&database)).consumer("one", with_sqlx, ());
    let other = inbox(database.pool(1)).consumer("other", with_tokio, ());
    for level in [
        Isolation::ReadCommitted,
        Isolation::RepeatableRead,
        Isolation::Serializable,
    ] {
        let message = Message::new("placed", format!("{level:?}"), b"");
        one.clone()
            .isolation(level)
            .process(&message)
            .await
            .unwrap();
        other
            .clone()
            .isolation(level)
            .process(&message)
            .await
            .unwrap();
    }
    let expected = ["read committed", "repeatable read", "serializable"].map(|it| [it; 2]);
    assert_eq!(database.ledger(), expected.concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_within_a_transaction_shares_its_fate() {
    async fn pass_on(
        db: &mut PgConnection,
        message: &Message<'_>,
        next: Consumer<PgPool>,
    ) -> anyhow::Result<()> {
        next.put_within(&mut *db, message).await?;
        anyhow::ensure!(message.id != "failing");
        Ok(())
    }
    let database = Database::new();
    let inbox = inbox(sqlx_pool(&database));
    let mailer = inbox.consumer("mailer", write, ());
    let billing = inbox.consumer("billing", pass_on, mailer.clone());
    for (id, expected) in [("failing", Outcome::Retry), ("good", Outcome::Processed)] {
        assert_eq!(
            billing
                .process(&Message::new("placed", id, b"content"))
                .await
                .unwrap(),
            expected
        );
    }
    let mut client = database.connect().await;
    let invalid = Message::new("placed", "", b"");
    assert!(
        mailer
            .put_within(&client.transaction().await.unwrap(), &invalid)
            .await
            .is_err()
    );

    let polled = mailer.poll(10).await.unwrap();
    assert_eq!(
        Vec::from_iter(polled.iter().map(|it| (&*it.id, &*it.payload))),
        [("good", &b"content"[..])]
    );
    assert_eq!(
        mailer.process(&polled[0]).await.unwrap(),
        Outcome::Processed
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_that_are_dropped_finish_their_handlers_and_leave_no_lease() {
    let database = Database::with_stream();
    let consumer = inbox(sqlx_pool(&database))
        .consumer("stream", write, ())
        .lease(HOUR);
    for message in stream(6, 2) {
        consumer.put(&message).await.unwrap();
    }
    let blocker = database.connect().await;
    blocker
        .batch_execute("BEGIN; LOCK ledger IN SHARE MODE")
        .await
        .unwrap();
    let workers = tokio::spawn(consumer.work(4, pending::<()>()));
    database.wait_for(2, BLOCKED);
    workers.abort();
    assert!(workers.await.unwrap_err().is_cancelled());
    drop(blocker);
    block_in_place(|| {
        wait_for("the workers to end", || {
            (!consumer.is_alive()).then_some(())
        })
    });
    assert_stream(&database.ledger(), 2, 2);
    assert_eq!(
        database.count("inbox_poll('stream') WHERE attempts = 0 AND NOT alone"),
        4
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_blocks_holds_up_only_its_own_worker() {
    type Gate = Arc<Mutex<mpsc::Receiver<()>>>;
    async fn handler(db: &mut PgConnection, message: &Message<'_>, gate: Gate) -> sqlx::Result<()> {
        if message.id == "000" {
            _ = block_in_place(|| gate.lock().unwrap().recv());
        }
        write(db, message, ()).await
    }
    let (database, stop, (release, gate)) = (
        Database::with_stream(),
        CancellationToken::new(),
        mpsc::channel(),
    );
    let consumer =
        inbox(sqlx_pool(&database)).consumer("stream", handler, Arc::new(Mutex::new(gate)));
    let workers = tokio::spawn(consumer.work(2, stop.clone().cancelled_owned()));
    for message in stream(5, 5) {
        consumer.put(&message).await.unwrap();
    }
    database.wait_for(4, "ledger");
    drop(release);
    database.wait_for(5, "ledger");
    stop.cancel();
    workers.await.unwrap().unwrap();
}

/// A poll marks the first and the last message of a run.
#[tokio::test(flavor = "multi_thread")]
async fn a_busy_context_needs_no_poll_for_each_message() {
    let (database, stop) = (Database::with_stream(), CancellationToken::new());
    database.execute(
        "CREATE TABLE lease AS SELECT now() AS at, '' AS id LIMIT 0;
         CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
             'BEGIN INSERT INTO public.lease VALUES (now(), NEW.idempotence_id); RETURN NULL; END';
         CREATE TRIGGER note AFTER UPDATE ON sequenced_message FOR EACH ROW
             WHEN (NEW.leased_until IS NOT NULL AND OLD.leased_until IS NULL) EXECUTE FUNCTION note()",
    );
    let consumer = inbox(sqlx_pool(&database)).consumer("stream", write, ());
    for message in stream(8, 1) {
        consumer.put(&message).await.unwrap();
    }
    let workers = tokio::spawn(consumer.work(4, stop.clone().cancelled_owned()));
    database.wait_for(8, "ledger");
    stop.cancel();
    workers.await.unwrap().unwrap();
    assert_stream(&database.ledger(), 8, 1);
    let first = "SELECT max(id) FROM lease GROUP BY at ORDER BY at LIMIT 1";
    assert_eq!(database.value::<String>(first), "003");
}

/// bb8 has no way to take a connection out.
#[tokio::test(flavor = "multi_thread")]
async fn bb8_replaces_a_connection_that_the_workers_have_closed() {
    async fn hang(
        db: &mut Transaction<'_>,
        _: &Message<'_>,
        stop: CancellationToken,
    ) -> Result<(), HandlerError> {
        db.batch_execute("INSERT INTO ledger VALUES ('half')")
            .await?;
        stop.cancel();
        Ok(db.batch_execute("SELECT pg_sleep(600)").await?)
    }
    let (database, stop) = (Database::with_stream(), CancellationToken::new());
    let consumer = inbox(bb8_pool(&database)).consumer("stream", hang, stop.clone());
    let consumer = consumer
        .lease(HOUR)
        .shutdown_timeout(Duration::from_millis(100));
    consumer.put(&stream(1, 1)[0]).await.unwrap();
    consumer.work(1, stop.cancelled()).await.unwrap();
    assert_eq!(consumer.poll(1).await.unwrap().len(), 1);
    assert_eq!(database.count("ledger"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn install_creates_the_default_schema_with_short_statements() {
    let database = Database::empty();
    database.execute(
        "CREATE TABLE statement (length int);
         CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS
             'BEGIN INSERT INTO public.statement VALUES (length(current_query())); END';
         CREATE EVENT TRIGGER note ON ddl_command_end WHEN TAG IN ('CREATE SCHEMA') EXECUTE FUNCTION note()",
    );
    Inbox::new(sqlx_pool(&database)).install().await.unwrap();
    assert_eq!(
        database.value::<String>("SELECT inbox.inbox_version()"),
        env!("CARGO_PKG_VERSION")
    );
    assert!(
        database.value::<i32>("SELECT max(length) FROM statement") < 200,
        "sqlx logs a slow statement"
    );
}

mod tools {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PgBouncer; make test-more runs it"]
    async fn both_drivers_work_through_pgbouncer() {
        let database = Database::with_stream();
        let dsn = block_in_place(|| through(database.database().dsn()));
        let pool = bb8::Pool::builder()
            .build_unchecked(PostgresConnectionManager::new(dsn.parse().unwrap(), NoTls));
        use_each_call(
            &database,
            inbox(pool).consumer("stream", with_a_savepoint, "+"),
        )
        .await;

        let database = Database::with_stream();
        let pool = PgPool::connect_lazy_with(sqlx_options_for_pgbouncer(&database));
        let handler = async |db: &mut PgConnection, message: &Message<'_>, prefix: char| {
            let insert = sqlx::query(INSERT).bind(format!("{prefix}{}", message.id));
            insert.execute(db).await.map(drop)
        };
        use_each_call(&database, inbox(pool).consumer("stream", handler, '+')).await;
    }
}
