//! Runs every example in both editions. See ../README.md.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod cases;
mod complete;
mod driver;
mod message;
mod nats;
mod pooler;
mod process;
mod run;
mod server;
mod services;
mod spring_transactions;
mod work;

use driver::{Driver, Example};
use inbox_test_support::Database;
use message::Message;
use run::Run;
use server::{Edition, INBOX_SQL, cluster};

macro_rules! conformance {
    ($($name:ident: $example:ident,)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn conforms_with_the_extension() {
                cases::all(&mut Run::new(Example::$example, Edition::Extension, cluster().port()));
            }

            #[test]
            fn conforms_with_inbox_sql() {
                cases::all(&mut Run::new(Example::$example, Edition::InboxSql, cluster().port()));
            }
        }
    )*};
}

conformance! {
    psycopg: Psycopg,
    django: Django,
    sqlalchemy: Sqlalchemy,
    jetstream: Nats,
    webhook: Webhook,
    typescript: Typescript,
    java: Java,
    spring: Spring,
    plpgsql: Sql,
    rust: Rust,
}

macro_rules! complete_workers {
    ($($name:ident: $example:ident,)*) => {
        mod works {$(
            mod $name {
                use crate::*;

                #[test]
                fn with_the_extension() {
                    work::all(Example::$example, Edition::Extension.database());
                }

                #[test]
                fn with_inbox_sql_in_latin1() {
                    work::all(Example::$example, Edition::InboxSql.latin1_database(stringify!($name)));
                }
            }
        )*}
    };
}

complete_workers! {
    psycopg: Psycopg,
    typescript: Typescript,
    spring: Spring,
}

/// Some drivers split a string at semicolons, or look for placeholders in it.
#[test]
fn drivers_install_and_upgrade_inbox_sql_as_one_string() {
    let file = Message {
        payload: Some(INBOX_SQL.into()),
        ..Message::default()
    };
    for example in [Example::Psycopg, Example::Typescript, Example::Java] {
        let database = Database::bare_on(cluster());
        database.execute("CREATE SCHEMA AUTHORIZATION service");
        let mut driver = Driver::start(example, example.command(&database));
        for _ in 0..2 {
            assert_eq!(
                driver.ask("migrate", &file).as_deref(),
                Some("ok"),
                "{example:?}"
            );
        }
        assert!(database.value::<bool>("SELECT service.inbox_claim('billing', 'evt-1')"));
    }
}
