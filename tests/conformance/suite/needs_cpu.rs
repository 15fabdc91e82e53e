//! The tests that need spare CPU time. scripts/test.sh runs them when all others have ended.

use std::sync::{PoisonError, RwLock};

use crate::{driver::Example, recovery, rules};

/// Tests of recovery measure their capacity, so they can share the machine. The quick cases need all of it.
static MACHINE: RwLock<()> = RwLock::new(());

fn alone(test: fn(Example), example: Example) {
    let _all = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
    test(example);
}

fn shared(test: fn(Example), example: Example) {
    let _share = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
    test(example);
}

/// Makes tests such as `needs_cpu::spring::put_with_the_extension`.
macro_rules! tests {
    ($($name:ident: $example:ident => $($test:ident),+;)*) => {$(
        mod $name {
            use super::{Example, alone, recovery, rules, shared};

            #[test]
            fn quick_cases() {
                alone(rules::quick_cases, Example::$example);
            }
            $(
                #[test]
                fn $test() {
                    shared(recovery::$test, Example::$example);
                }
            )+
        }
    )*};
}

// Python's consumers share their rules, so fewer tests of recovery cover what differs: how they get a connection.
tests! {
    psycopg: Psycopg => process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql;
    asyncio: Asyncio => process_with_inbox_sql;
    django: Django => process_with_inbox_sql;
    sqlalchemy: Sqlalchemy => put_with_the_extension;
    sqlalchemy_sync: SqlalchemySync => process_with_inbox_sql;
    typescript: Typescript => process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql;
    spring: Spring => process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql;
    rust_sqlx: RustSqlx => process_with_inbox_sql;
    rust_tokio_postgres: RustTokioPostgres => batches_with_inbox_sql;
    rust_or_yours: RustOrYours => process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql;
}
