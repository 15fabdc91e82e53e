//! The clients and examples that need more than Rust and PostgreSQL. `scripts/setup/examples.sh` builds them.

mod autocommit;
mod go;
mod pooler;
mod services;
mod spring_transactions;
mod texts;

use inbox_test_support::Database;

use crate::{
    driver::{Driver, Example},
    message::Message,
    server::{INBOX_SQL, cluster},
};

mod python {
    crate::conformance! {
        psycopg: Psycopg, with_inbox_sql then with_the_extension => calls, workers, processes;
    }

    mod repeats {
        crate::conformance! {
            asyncio: Asyncio, with_the_extension then with_inbox_sql => calls, workers, processes;
            django: Django, with_inbox_sql then with_the_extension => calls, workers, processes;
            sqlalchemy: Sqlalchemy, with_the_extension then with_inbox_sql => calls, workers, processes;
            sqlalchemy_sync: SqlalchemySync, with_inbox_sql then with_the_extension => calls, workers, processes;
        }
    }
}

mod node {
    crate::conformance! {
        typescript: Typescript, with_inbox_sql then with_the_extension => calls, workers, processes;
    }
}

crate::conformance! {
    spring: Spring, with_inbox_sql then with_the_extension => calls, workers, processes;
    jetstream: Nats, with_the_extension then with_inbox_sql => calls;
    webhook: Webhook, with_inbox_sql then with_the_extension => calls;
    java: Java, with_inbox_sql then with_the_extension => calls;
    plpgsql: Sql, with_the_extension then with_inbox_sql => calls;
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
