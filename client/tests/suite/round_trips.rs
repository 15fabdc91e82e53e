//! Over a network, the number of requests decides the throughput.

use std::time::Duration;

use inbox_test_support::wait_for;
use sequential_inbox_client::{
    HandlerError, Message,
    consumer::{self, Consumer, Outcome},
    inbox::Key,
};
use sqlx::{Connection, PgConnection};
use tokio::{runtime::Builder, sync::oneshot, task::block_in_place};
use tokio_postgres::{NoTls, Transaction};

use crate::{
    consumer::inbox,
    proxy::Proxy,
    setting::{HOUR, Inbox, assert_stream, stream, write_all},
};

/// Returns a consumer of the sequence `stream`, whose bulk handler fails at the id `poison`.
fn lists(proxy: &Proxy<'_>, poison: Option<&'static str>) -> Consumer<deadpool_postgres::Pool> {
    inbox(proxy.deadpool()).bulk_consumer("stream", write_all, poison)
}

/// Runs one worker until `wait` returns.
async fn work_until(consumer: &Consumer<deadpool_postgres::Pool>, wait: impl FnOnce()) {
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = tokio::spawn(consumer.work(1, stopped));
    wait();
    drop(stop);
    worker.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_needs_one_round_trip_for_the_inbox() {
    let inbox = Inbox::with_stream();
    let proxy = Proxy::start(&inbox);
    let (consumer, messages) = (lists(&proxy, Some("200")), stream(201, 1000));
    let requests = async |list| {
        consumer.process_batch(list).await.unwrap();
        proxy.traffic().requests
    };
    requests(&messages[..1]).await; // it logs in
    assert_eq!(
        requests(&messages[1..101]).await,
        6,
        "BEGIN, preparing the take, the take, the handler, inbox_done, COMMIT"
    );
    // The list, its last eighth and the message fail, and 7 + 4 parts succeed. The take of one message is prepared, and
    // the failure is recorded.
    assert_eq!(
        requests(&messages[101..]).await,
        3 * 5 + (7 + 4) * 5 + 1 + 3
    );
    assert_eq!(inbox.count("ledger"), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_processed_in_lists() {
    let inbox = Inbox::with_stream();
    inbox.execute("SELECT inbox_put('stream', to_char(n, 'FM000'), '0', '') FROM generate_series(0, 299) AS n");
    let proxy = Proxy::start(&inbox);
    let consumer = lists(&proxy, None).poll_interval(HOUR);
    work_until(&consumer, || inbox.wait_for(300, "ledger")).await;
    let requests = proxy.traffic().requests;
    assert!(
        requests < 300,
        "{requests} requests, although a single message needs five"
    );
    assert_stream(&inbox.ledger(), 300, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_content_of_a_stored_message_is_not_sent_back() {
    const SIZE: usize = 200_000;
    let inbox = Inbox::with_stream();
    let proxy = Proxy::start(&inbox);
    let consumer = lists(&proxy, Some("003"))
        .max_attempts(2)
        .backoff(Duration::ZERO);
    for mut message in stream(4, 2) {
        message.payload = vec![7; SIZE].into();
        message.key = Some(message.payload.clone());
        message.headers = "7".repeat(SIZE).into();
        consumer.put(&message).await.unwrap();
    }
    assert!(proxy.traffic().sent_bytes > 4 * 3 * SIZE);

    work_until(&consumer, || {
        inbox.wait_for(3, "ledger");
        inbox.wait_for(1, "inbox_dead_letters");
    })
    .await;
    let sent = proxy.traffic().sent_bytes;
    assert!(sent < SIZE, "{sent} bytes");
    let whole = format!("sequenced_message WHERE length(payload) = {SIZE}");
    assert_eq!(inbox.count(&whole), 1);
}

const WRITE: &str = "INSERT INTO ledger VALUES ('')";

async fn with_tokio_postgres(
    db: &mut Transaction<'_>,
    _: &Message<'_>,
    (): (),
) -> Result<(), HandlerError> {
    Ok(db.batch_execute(WRITE).await?)
}

async fn with_sqlx(db: &mut PgConnection, _: &Message<'_>, (): ()) -> Result<(), HandlerError> {
    Ok(sqlx::raw_sql(WRITE).execute(db).await.map(drop)?)
}

/// Runs a test as a task of a runtime with one thread. The driver's own task then cannot send half of a flight, whose
/// answer the proxy would count as a round trip.
fn on_one_thread(test: impl Future<Output = ()> + Send + 'static) {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(runtime.spawn(test)).unwrap();
}

/// Returns the round trips of one message, and of each further one that runs on the same connection. `idle` waits until
/// the pool has that connection back.
async fn trips_of<P: consumer::Pool>(
    consumer: Consumer<P>,
    proxy: &Proxy<'_>,
    idle: impl Fn(),
) -> [usize; 2] {
    let (consumer, messages) = (consumer.timeout(HOUR), stream(7, 7));
    let mut counts = Vec::new();
    // The first call logs in, and prepares the take.
    for list in [&messages[..2], &messages[2..3], &messages[3..]] {
        let outcomes = consumer.process_batch(list).await.unwrap();
        assert!(outcomes.iter().all(|&it| it == Outcome::Processed));
        idle();
        let traffic = proxy.traffic();
        assert_eq!(
            traffic.statements,
            6 * list.len(),
            "BEGIN, the take, the handler, SAVEPOINT, inbox_done, COMMIT"
        );
        counts.push(traffic.round_trips);
    }
    [counts[1], (counts[2] - counts[1]).div_ceil(3)]
}

#[test]
fn a_consumer_needs_five_round_trips_and_four_once_begin_flies_with_the_take() {
    on_one_thread(async {
        let database = Inbox::with_stream();
        let proxy = Proxy::start(&database);
        let consumer = inbox(proxy.deadpool()).consumer("stream", with_tokio_postgres, ());
        assert_eq!(trips_of(consumer, &proxy, || ()).await, [5, 4]);

        database.execute("SELECT inbox_reset()");
        let consumer = inbox(proxy.bb8()).consumer("stream", with_tokio_postgres, ());
        assert_eq!(trips_of(consumer, &proxy, || ()).await, [5, 4]);

        database.execute("SELECT inbox_reset()");
        let pool = proxy.sqlx_pool();
        let idle = || {
            block_in_place(|| wait_for("the connection", || (pool.num_idle() == 1).then_some(())))
        };
        let consumer = inbox(pool.clone()).consumer("stream", with_sqlx, ());
        let trips = trips_of(consumer, &proxy, idle).await;
        assert_eq!(
            trips,
            [5 + 1, 5],
            "the pool pings each connection that it gets back"
        );
    });
}

/// The counts include BEGIN, and one statement of the work.
#[test]
fn key_process_needs_five_round_trips_and_eight_with_sqlx() {
    on_one_thread(async {
        let (database, message) = (Inbox::new(), &Message::new("noted", "", b""));
        let proxy = Proxy::start(&database);
        let mut client = proxy.deadpool().get().await.unwrap();
        proxy.traffic();
        let tx = client.transaction().await.unwrap();
        let key = Key::new("notes", "tokio-postgres");
        key.process(tx, message, async |db| Ok(db.batch_execute(WRITE).await?))
            .await
            .unwrap();
        assert_eq!(proxy.traffic().round_trips, 5);

        block_in_place(|| {
            let mut client = postgres::Config::from(proxy.config())
                .connect(NoTls)
                .unwrap();
            proxy.traffic();
            let (tx, key) = (client.transaction().unwrap(), Key::new("notes", "postgres"));
            key.process_sync(tx, message, |db| Ok(db.batch_execute(WRITE)?))
                .unwrap();
            assert_eq!(proxy.traffic().round_trips, 5);
        });

        let mut connection = proxy.sqlx_pool().acquire().await.unwrap();
        proxy.traffic();
        let tx = connection.begin().await.unwrap();
        let work = async |db: &mut PgConnection| with_sqlx(db, message, ()).await;
        let key = Key::new("notes", "sqlx");
        key.process(tx, message, work).await.unwrap();
        assert_eq!(proxy.traffic().round_trips, 8);
        assert_eq!(database.count("ledger"), 3);
    });
}

/// In each pair, the second message has to wait for its predecessor. The pairs run one by one, and then as lists.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_payload_is_sent_only_if_the_inbox_may_have_to_store_it() {
    const SIZE: usize = 100_000;
    for list_size in [1, 2] {
        let database = Inbox::new();
        let proxy = Proxy::start(&database);
        let consumer = inbox(proxy.deadpool())
            .bulk_consumer("orders", write_all, None)
            .batch_size(list_size);
        let mut counts = Vec::new();
        for (n, second) in ["placed", "paid", "placed", "placed"]
            .into_iter()
            .enumerate()
        {
            let messages = [("placed", 2 * n), (second, 2 * n + 1)].map(|(kind, id)| {
                Message::new(kind, id.to_string(), vec![7; SIZE]).context(id.to_string())
            });
            consumer.process_batch(&messages).await.unwrap();
            counts.push(proxy.traffic().sent_bytes / SIZE);
        }
        assert_eq!(
            counts,
            [0, list_size, list_size, 0],
            "the take after a miss tries no stand-in"
        );
        assert_eq!(database.count("ledger"), 7);
        assert_eq!(
            database.value::<Vec<u8>>("SELECT payload FROM sequenced_message"),
            [7; SIZE]
        );
    }
}

/// Pgpool-II refuses the next BEGIN otherwise.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_follows_a_commit_only_if_that_has_failed() {
    let inbox = Inbox::with_stream();
    inbox.execute("INSERT INTO ledger VALUES ('001'); ALTER TABLE ledger ADD UNIQUE (entry) INITIALLY DEFERRED");
    let proxy = Proxy::start(&inbox);
    let consumer = lists(&proxy, None);
    let mut seen = Vec::new();
    for message in stream(3, 3) {
        let outcome = consumer.process(&message).await.unwrap();
        seen.push((outcome, proxy.traffic().rollbacks));
    }
    assert_eq!(
        seen,
        [
            (Outcome::Processed, 0),
            (Outcome::Retry, 1),
            (Outcome::Processed, 0)
        ]
    );
}
