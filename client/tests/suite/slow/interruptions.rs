//! Interrupts a call at each of its round trips, and goes on using its pool of one connection. Another connection must
//! see all that was reported (W5). A list writes with COPY, which has round trips of its own.

use std::{pin::pin, time::Duration};

use anyhow::Result;
use futures_util::future::join_all;
use sequential_inbox_client::{
    Error, Message,
    consumer::{Consumer, Outcome, Pool},
};
use sqlx::{PgConnection, PgPool};
use tokio_postgres::{Client, Transaction, binary_copy::BinaryCopyInWriter, types::Type};

use crate::{
    consumer::{inbox, write},
    proxy::{Bb8, Proxy},
    setting::Inbox,
};

const INSERT: &str = "INSERT INTO ledger VALUES ($1)";

#[derive(Debug, Clone, Copy)]
enum Call {
    Process,
    /// Two transactions on one connection. With tokio-postgres, the second one's BEGIN flies with its take.
    Two,
    List,
    Put,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Interruption {
    Cancel,
    /// The drivers have no timeouts, so this waits for the client's deadline, or for the handler's `timeout`.
    Timeout,
    Cut,
}

trait Application: Pool {
    fn behind(proxy: &Proxy<'_>) -> Self;
    fn consumer(&self) -> Consumer<Self>;
    async fn write(&self, entry: &str) -> Result<u64>;
}

async fn with_sqlx(db: &mut PgConnection, list: &[Message<'_>], (): ()) -> sqlx::Result<()> {
    if let [message] = list {
        return write(db, message, ()).await;
    }
    let mut copy = db.copy_in_raw("COPY ledger (entry) FROM STDIN").await?;
    for message in list {
        copy.send(format!("{}\n", message.id).as_bytes()).await?;
    }
    copy.finish().await.map(drop)
}

async fn with_tokio_postgres(
    db: &mut Transaction<'_>,
    list: &[Message<'_>],
    (): (),
) -> Result<(), tokio_postgres::Error> {
    if let [message] = list {
        return db
            .query_typed(INSERT, &[(&message.id, Type::TEXT)])
            .await
            .map(drop);
    }
    let sink = db.copy_in("COPY ledger (entry) FROM STDIN BINARY").await?;
    let mut copy = pin!(BinaryCopyInWriter::new(sink, &[Type::TEXT]));
    for message in list {
        copy.as_mut().write(&[&message.id]).await?;
    }
    copy.finish().await.map(drop)
}

impl Application for PgPool {
    fn behind(proxy: &Proxy<'_>) -> Self {
        proxy.sqlx_pool()
    }

    fn consumer(&self) -> Consumer<Self> {
        inbox(self.clone()).bulk_consumer("notes", with_sqlx, ())
    }

    async fn write(&self, entry: &str) -> Result<u64> {
        Ok(sqlx::query(INSERT)
            .bind(entry)
            .execute(self)
            .await?
            .rows_affected())
    }
}

impl Application for deadpool_postgres::Pool {
    fn behind(proxy: &Proxy<'_>) -> Self {
        proxy.deadpool()
    }

    fn consumer(&self) -> Consumer<Self> {
        inbox(self.clone()).bulk_consumer("notes", with_tokio_postgres, ())
    }

    async fn write(&self, entry: &str) -> Result<u64> {
        Ok(self.get().await?.execute(INSERT, &[&entry]).await?)
    }
}

impl Application for Bb8 {
    fn behind(proxy: &Proxy<'_>) -> Self {
        proxy.bb8()
    }

    fn consumer(&self) -> Consumer<Self> {
        inbox(self.clone()).bulk_consumer("notes", with_tokio_postgres, ())
    }

    async fn write(&self, entry: &str) -> Result<u64> {
        Ok(self.get().await?.execute(INSERT, &[&entry]).await?)
    }
}

/// The id of each message that may be acknowledged, and whether it was reported as processed.
type Report = Vec<(String, bool)>;

impl Call {
    async fn run(self, consumer: &Consumer<impl Pool>, name: &str) -> Result<Report, Error> {
        let messages = [1, 2].map(|it| Message::new("noted", format!("{name}, message {it}"), b""));
        let outcomes = match self {
            Self::Process => vec![consumer.process(&messages[0]).await?],
            Self::Two => {
                consumer
                    .clone()
                    .batch_size(1)
                    .process_batch(&messages)
                    .await?
            }
            Self::List => consumer.process_batch(&messages).await?,
            Self::Put => consumer
                .put(&messages[0])
                .await
                .map(|()| vec![Outcome::NotTaken])?,
        };
        let ids = messages.iter().map(|it| it.id.to_string());
        Ok(ids
            .zip(outcomes.iter().map(|&it| it == Outcome::Processed))
            .collect())
    }
}

/// Each message has either one effect or is stored, and a processed one has the effect.
async fn expect_committed(observer: &Client, report: Report) {
    let query = "SELECT (SELECT count(*) FROM ledger WHERE entry = $1),
                        (SELECT count(*) FROM sequenced_message WHERE idempotence_id = $1)";
    for (id, is_processed) in report {
        let row = observer
            .query_typed_one(query, &[(&id, Type::TEXT)])
            .await
            .unwrap();
        let found: (i64, i64) = (row.get(0), row.get(1));
        assert!(
            found == (1, 0) || found == (0, 1) && !is_processed,
            "{id}: {found:?}"
        );
    }
}

/// Returns `false` if the call has ended before this round trip.
async fn interrupt<P: Application>(
    database: &Inbox,
    observer: &Client,
    (call, how, round_trip): (Call, Interruption, usize),
) -> bool {
    let name = format!("{call:?}, {how:?} at round trip {round_trip}");
    let proxy = Proxy::start(database);
    let pool = P::behind(&proxy);
    let consumer = pool.consumer();
    let interrupted = match how {
        Interruption::Timeout => consumer
            .clone()
            .lease(Duration::from_secs(1))
            .timeout(Duration::from_secs(2)),
        _ => consumer.clone(),
    };
    let mut running = Box::pin(call.run(&interrupted, &name));
    let answer = tokio::select! {
        answer = proxy.hold(round_trip) => answer.unwrap(),
        _ = &mut running => return false,
    };
    let answer = (how != Interruption::Cut).then_some(answer);
    if how == Interruption::Cancel {
        drop(running);
    } else if let Ok(report) = running.await {
        expect_committed(observer, report).await;
    }
    answer.map(|it| it.send(()));

    // The application comes first, because the client's next COMMIT could end a transaction that was left open.
    assert_eq!(pool.write(&name).await.expect(&name), 1, "{name}");
    expect_committed(observer, vec![(name.clone(), true)]).await;
    for number in 0..10 {
        let report = Call::Process
            .run(&consumer, &format!("{name}, then {number}"))
            .await
            .expect(&name);
        assert!(report[0].1, "{report:?}");
        expect_committed(observer, report).await;
    }
    expect_committed(observer, call.run(&consumer, &name).await.expect(&name)).await;
    true
}

async fn sweep<P: Application>() {
    let database = &Inbox::new();
    let (observer, mut timeouts) = (&database.connect().await, Vec::new());
    for (call, mut next, fewest) in [
        (Call::Process, 1, 5),
        (Call::Two, 6, 9),
        (Call::List, 1, 6),
        (Call::Put, 1, 3),
    ] {
        while interrupt::<P>(database, observer, (call, Interruption::Cancel, next)).await {
            interrupt::<P>(database, observer, (call, Interruption::Cut, next)).await;
            timeouts.push(interrupt::<P>(
                database,
                observer,
                (call, Interruption::Timeout, next),
            ));
            next += 1;
        }
        assert!(next > fewest, "{call:?} has ended before round trip {next}");
    }
    // Each waits for more than ten seconds.
    join_all(timeouts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_sqlx_all_that_is_reported_is_committed() {
    sweep::<PgPool>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_deadpool_all_that_is_reported_is_committed() {
    sweep::<deadpool_postgres::Pool>().await;
}

mod repeats {
    #[tokio::test(flavor = "multi_thread")]
    async fn with_bb8_all_that_is_reported_is_committed() {
        super::sweep::<super::Bb8>().await;
    }
}
