//! Runs the programs of the crate's documentation, and the manual's functions that have no `main`, on an inbox that is
//! installed as the README says.

#![allow(
    unused_qualifications,
    reason = "the programs lack this file's imports"
)]

use inbox_test_support::{Database, cluster};
use tokio::runtime::Runtime;
use tokio_postgres::NoTls;

include!(concat!(env!("OUT_DIR"), "/front_page.rs"));

mod readme {
    use inbox_test_support::{Database, cluster};

    include!(concat!(env!("OUT_DIR"), "/readme_claim.rs"));

    #[test]
    fn a_failed_claim_runs_again_and_then_never() -> anyhow::Result<()> {
        let database = Database::as_in_the_readme();
        database.execute(super::sql_with(
            include_str!("../../../README.md"),
            "TABLE payment",
        ));
        let url = cluster().url_of(database.name());
        let runtime = tokio::runtime::Runtime::new()?;
        let pool = runtime.block_on(sqlx::PgPool::connect(&url))?;
        let message = Message::new("sent", "e8", b"{}");
        let deliver = || runtime.block_on(async { receive(pool.begin().await?, &message).await });
        let failures = "SELECT count(*) FROM inbox.inbox_dead_letters WHERE idempotence_id = 'e8'";

        database
            .execute("TRUNCATE payment; ALTER TABLE payment ADD CONSTRAINT closed CHECK (false)");
        deliver()?;
        assert_eq!(database.value::<i64>(failures), 1);
        database.execute("ALTER TABLE payment DROP CONSTRAINT closed");
        deliver()?;
        deliver()?;
        assert_eq!(database.value::<i64>("SELECT count(*) FROM payment"), 1);
        assert_eq!(database.value::<i64>(failures), 0);
        Ok(())
    }
}

/// Returns the page's first SQL block that has this text.
fn sql_with<'a>(page: &'a str, text: &str) -> &'a str {
    let mut blocks = page.split("```").filter_map(|it| it.strip_prefix("sql"));
    blocks.find(|it| it.contains(text)).unwrap_or_default()
}

fn connect(runtime: &Runtime, database: &Database) -> anyhow::Result<tokio_postgres::Client> {
    let (client, connection) = runtime.block_on(tokio_postgres::connect(database.dsn(), NoTls))?;
    runtime.spawn(connection);
    Ok(client)
}

#[test]
fn a_failed_claim_runs_again_and_then_never() -> anyhow::Result<()> {
    let database = Database::as_in_the_readme();
    let blocks = include_str!("../../../client/README.md").split("```");
    database.execute(&String::from_iter(
        blocks.filter_map(|it| it.strip_prefix("sql")),
    ));
    let runtime = Runtime::new()?;
    let mut client = connect(&runtime, &database)?;
    let mut deliver = || runtime.block_on(reserve(&mut client, "order-4711", "evt-7", b"{}"));
    let failures =
        "SELECT count(*) FROM inbox.inbox_dead_letters WHERE last_error ~ 'check constraint'";

    database.execute("INSERT INTO stock VALUES (0)");
    deliver()?;
    assert_eq!(database.value::<i64>(failures), 1);
    database.execute("UPDATE stock SET pieces = 5");
    deliver()?;
    deliver()?;
    assert_eq!(database.value::<i32>("TABLE stock"), 4);
    assert_eq!(database.value::<i64>(failures), 0);
    Ok(())
}

#[test]
fn the_blocking_claim_reserves_once() -> anyhow::Result<()> {
    let database = Database::as_in_the_readme();
    database.execute("CREATE TABLE stock AS SELECT 5 AS pieces");
    for id in ["evt-1", "evt-2", "evt-1"] {
        reserve_blocking(&mut database.observer(), id)?;
    }
    assert_eq!(database.value::<i32>("TABLE stock"), 3);
    Ok(())
}

#[test]
fn the_consumer_books_a_message_once() -> anyhow::Result<()> {
    let database = Database::as_in_the_readme();
    database.execute("CREATE TABLE booking (amount integer)");
    let url = cluster().url_of(database.name());
    Runtime::new()?.block_on(async {
        let messages = ["evt-1", "evt-1"].map(|id| Message::new("placed", id, b"10"));
        consume(PgPool::connect(&url).await?, &messages, async {}).await
    })?;
    assert_eq!(database.value::<i32>("TABLE booking"), 9);
    Ok(())
}

#[test]
fn the_programs_of_the_module_inbox_find_the_same_inbox() -> Result<(), Box<dyn std::error::Error>>
{
    let install = include!(concat!(env!("OUT_DIR"), "/install-1.rs"));
    let take = include!(concat!(env!("OUT_DIR"), "/inbox-1.rs"));
    let take_blocking = include!(concat!(env!("OUT_DIR"), "/call-1.rs"));
    let (database, runtime) = (Database::as_in_the_readme(), Runtime::new()?);
    database.execute("CREATE TABLE account AS SELECT 100 AS balance");

    runtime.block_on(install(connect(&runtime, &database)?))?;
    assert!(database.value::<bool>("SELECT to_regproc('public.inbox_version') IS NULL"));
    runtime.block_on(take(connect(&runtime, &database)?))?;
    database.execute("SELECT inbox.inbox_reset()");
    take_blocking(database.observer())?;
    assert_eq!(database.value::<i32>("TABLE account"), 80);
    Ok(())
}
