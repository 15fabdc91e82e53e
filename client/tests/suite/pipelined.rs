//! With tokio-postgres, BEGIN flies with the take once a connection has committed a message, and deadpool prepares that
//! take. `process_batch` keeps its connection, so each test lets a healthy message go first.

use deadpool_postgres::{Manager, ManagerConfig, RecyclingMethod};
use inbox_test_support::pgbouncer::through;
use sequential_inbox_client::{
    Message,
    consumer::{
        Isolation,
        Outcome::{DeadLetter, NotTaken, Processed, Retry},
        Pool,
    },
};
use tokio::task::block_in_place;
use tokio_postgres::{Client, NoTls, Transaction};

use crate::{
    consumer::{inbox, run_payload},
    proxy::Proxy,
    setting::Inbox,
};

/// Returns a message whose handler writes its id, and then runs `sql`.
fn writing(id: &str, sql: &str) -> Message<'static> {
    let sql = format!("INSERT INTO ledger VALUES ('{id}'); {sql}");
    Message::new("noted", id.to_owned(), sql.into_bytes())
}

/// Returns a message whose handler writes how many statements its session has prepared.
fn counting(id: &str) -> Message<'_> {
    let sql = b"INSERT INTO ledger SELECT count(*) FROM pg_prepared_statements";
    Message::new("noted", id, sql)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_spoils_its_transaction_harms_no_neighbour() {
    async fn handler(db: &mut Transaction<'_>, it: &Message<'_>, (): ()) -> anyhow::Result<()> {
        _ = run_payload(db, it, ()).await;
        Ok(())
    }
    async fn check(database: &Inbox, pool: impl Pool<Driver = Client>) {
        let level = "SELECT 1 / (current_setting('transaction_isolation') = 'serializable')::int";
        let cases = [
            ("SELECT 1 / 0", Retry),
            ("COMMIT", DeadLetter),
            ("ROLLBACK", DeadLetter),
            ("ROLLBACK; BEGIN; DELETE FROM ledger", DeadLetter),
            ("INSERT INTO ledger VALUES ('healthy 0')", Retry),
            ("SET LOCAL ROLE pg_monitor", Processed),
            (level, Processed),
        ];
        database.execute("SELECT inbox_reset(); DELETE FROM ledger");
        let (mut messages, mut expected) = (Vec::new(), Vec::new());
        for (n, (sql, outcome)) in cases.into_iter().enumerate() {
            messages.extend([
                writing(&format!("healthy {n}"), ""),
                writing(&n.to_string(), sql),
            ]);
            expected.extend([Processed, outcome]);
        }
        let consumer = inbox(pool).consumer("notes", handler, ());
        let consumer = consumer.isolation(Isolation::Serializable);
        assert_eq!(consumer.process_batch(&messages).await.unwrap(), expected);
        assert_eq!(database.count("ledger WHERE entry ^@ 'healthy'"), 7);
        assert_eq!(database.count("ledger WHERE entry < '5'"), 0);
    }
    let database = Inbox::new();
    database.execute(
        "ALTER TABLE ledger ADD UNIQUE (entry) INITIALLY DEFERRED; REVOKE ALL ON SCHEMA public FROM PUBLIC",
    );
    let proxy = Proxy::start(&database);
    check(&database, proxy.deadpool()).await;
    check(&database, proxy.bb8()).await;
}

/// The proxy makes a syntax error of the second message's BEGIN.
#[tokio::test(flavor = "multi_thread")]
async fn a_take_behind_a_failed_begin_commits_neither_a_claim_nor_a_stand_in() {
    let database = Inbox::new();
    let proxy = Proxy::start(&database);
    let consumer = inbox(proxy.deadpool()).consumer("orders", run_payload, ());
    for (message_type, padding, outcome) in [("placed", 0, Processed), ("paid", 100_000, NotTaken)]
    {
        let order = |mut message: Message<'static>, message_type: &'static str| {
            message.message_type = message_type.into();
            message.context = Some(message.id.clone());
            message
        };
        let messages = [
            order(writing(&format!("before {message_type}"), ""), "placed"),
            order(writing(message_type, &" ".repeat(padding)), message_type),
        ];
        proxy.garble("BEGIN NOT DEFERRABLE");
        let error = consumer.process_batch(&messages).await.unwrap_err();
        assert_eq!(error.sqlstate(), Some("42601"), "{error}");
        assert_eq!(database.count("inbox_messages"), 0);
        let outcomes = consumer.process_batch(&messages).await.unwrap();
        assert_eq!(outcomes, [NotTaken, outcome]);
    }
    assert_eq!(
        database.ledger(),
        ["before placed", "placed", "before paid"]
    );
}

/// Pgpool-II would close the connection instead of raising an error, so no take may fail and be rolled back.
#[tokio::test(flavor = "multi_thread")]
async fn deadpool_uses_no_statement_that_its_recycling_has_dropped() {
    let database = Inbox::new();
    let proxy = Proxy::start(&database);
    let config = ManagerConfig {
        recycling_method: RecyclingMethod::Custom("DISCARD ALL".into()),
    };
    let manager = Manager::from_config(proxy.config(), NoTls, config);
    let pool = deadpool_postgres::Pool::builder(manager).max_size(1);
    let consumer = inbox(pool.build().unwrap()).consumer("notes", run_payload, ());
    for ids in [["a", "b"], ["c", "d"]] {
        let outcomes = consumer.process_batch(&ids.map(counting)).await;
        assert_eq!(outcomes.unwrap(), [Processed; 2]);
    }
    assert_eq!(database.ledger(), ["0", "1", "0", "0"]);
    assert_eq!(proxy.traffic().rollbacks, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn deadpool_prepares_the_take_until_a_handler_drops_the_statement() {
    let database = Inbox::new();
    let proxy = Proxy::start(&database);
    let consumer = inbox(proxy.deadpool()).consumer("notes", run_payload, ());
    let uses = "INSERT INTO ledger SELECT coalesce(sum(generic_plans + custom_plans), 0) FROM pg_prepared_statements";
    for (id, sql) in [uses, uses, uses, uses, "DEALLOCATE ALL", uses]
        .into_iter()
        .enumerate()
    {
        let message = Message::new("noted", id.to_string(), sql.as_bytes());
        assert_eq!(consumer.process(&message).await.unwrap(), Processed);
    }
    // The first take looks for a pooler, and the third for a statement that has survived the recycling.
    assert_eq!(database.ledger(), ["0", "1", "1", "2", "0"]);
}

mod tools {
    use super::*;

    /// A statement would stay in the server's session, and collide with the names of the next process that gets it.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs PgBouncer; make test-more runs it"]
    async fn deadpool_prepares_nothing_behind_pgbouncer() {
        let database = Inbox::new();
        let dsn = block_in_place(|| through(database.database().dsn()));
        let pool = deadpool_postgres::Pool::builder(Manager::new(dsn.parse().unwrap(), NoTls));
        let consumer = inbox(pool.build().unwrap()).consumer("notes", run_payload, ());
        let outcomes = consumer.process_batch(&["a", "b", "c"].map(counting)).await;
        assert_eq!(outcomes.unwrap(), [Processed; 3]);
        assert_eq!(database.ledger(), ["0"; 3]);
    }
}
