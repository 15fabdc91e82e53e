//! The tests that need spare CPU time. scripts/test.sh runs them when all others have ended.

use crate::{
    recovery::{batches_with_inbox_sql, process_with_inbox_sql, put_with_the_extension},
    rules::quick_cases,
};

/// Makes tests such as `needs_cpu::spring::put_with_the_extension`.
macro_rules! tests {
    ($($name:ident: $example:ident => $($test:ident),+;)*) => {$(
        mod $name {$(
            #[test]
            fn $test() {
                super::$test(crate::Example::$example);
            }
        )+}
    )*};
}

// Python's consumers share their rules, so fewer tests of recovery cover what differs: how they get a connection.
tests! {
    psycopg: Psycopg => quick_cases, process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql;
    asyncio: Asyncio => quick_cases, process_with_inbox_sql;
    django: Django => quick_cases, process_with_inbox_sql;
    sqlalchemy: Sqlalchemy => quick_cases, put_with_the_extension;
    sqlalchemy_sync: SqlalchemySync => quick_cases, process_with_inbox_sql;
    typescript: Typescript => quick_cases, process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql;
    spring: Spring => quick_cases, process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql;
    rust_or_yours: RustOrYours => quick_cases, process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql;
}
