//! Runs every example in both editions. See ../README.md.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod batch_comparison;
mod batches;
mod cases;
mod catching_up;
mod complete;
mod contention;
mod driver;
mod handlers;
mod leases;
mod lifecycle;
mod message;
mod nats;
mod needs_cpu;
mod outages;
mod polls;
mod pooler;
mod process;
mod recovery;
mod refusals;
mod relay;
mod report;
mod rules;
mod run;
mod server;
mod services;
mod spring_transactions;
mod standby;
mod upgrades;
mod values;
mod work;

use driver::{Driver, Example};
use inbox_test_support::Database;
use message::Message;
use rules::{calls, processes, workers};
use server::{Edition, INBOX_SQL, cluster};

/// Makes a test of each check for each edition, such as `django::calls::with_inbox_sql`.
macro_rules! conformance {
    ($($name:ident: $example:ident => $($check:ident),+;)*) => {$(
        mod $name {$(
            mod $check {
                use crate::{Edition, Example};

                #[test]
                fn with_the_extension() {
                    crate::$check(Example::$example, Edition::Extension);
                }

                #[test]
                fn with_inbox_sql() {
                    crate::$check(Example::$example, Edition::InboxSql);
                }
            }
        )+}
    )*};
}

conformance! {
    psycopg: Psycopg => calls, workers, processes;
    asyncio: Asyncio => calls, workers, processes;
    django: Django => calls, workers, processes;
    sqlalchemy: Sqlalchemy => calls, workers, processes;
    sqlalchemy_sync: SqlalchemySync => calls, workers, processes;
    typescript: Typescript => calls, workers, processes;
    spring: Spring => calls, workers, processes;
    rust_sqlx: RustSqlx => calls, workers, processes;
    rust_tokio_postgres: RustTokioPostgres => calls, workers, processes;
    rust_or_yours: RustOrYours => calls, workers, processes;
    jetstream: Nats => calls;
    webhook: Webhook => calls;
    java: Java => calls;
    plpgsql: Sql => calls;
}

/// Some drivers split a string at semicolons, or look for placeholders in it.
#[test]
fn jdbc_installs_and_upgrades_inbox_sql_as_one_string() {
    let file = Message {
        payload: Some(INBOX_SQL.into()),
        ..Message::default()
    };
    let database = Database::bare_on(cluster());
    database.execute("CREATE SCHEMA AUTHORIZATION service");
    let mut driver = Driver::start(Example::Java, Example::Java.command(&database));
    for _ in 0..2 {
        assert_eq!(driver.ask("migrate", &file).as_deref(), Some("ok"));
    }
    assert!(database.value::<bool>("SELECT service.inbox_claim('billing', 'evt-1')"));
}
