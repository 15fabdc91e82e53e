//! The tests that need spare CPU time. scripts/test.sh runs them when all others have ended.

use std::sync::{PoisonError, RwLock};

use crate::driver::Example;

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

/// Makes tests such as `needs_cpu::rust_sqlx::quick_cases`. Those after `then` count as repeats.
macro_rules! tests {
    ($($name:ident: $example:ident => [$($test:ident),*] $(then [$($repeat:ident),+])?;)*) => {$(
        mod $name {
            #[test]
            fn quick_cases() {
                crate::needs_cpu::alone(crate::rules::quick_cases, crate::Example::$example);
            }
            $(
                #[test]
                fn $test() {
                    crate::needs_cpu::shared(crate::recovery::$test, crate::Example::$example);
                }
            )*
            $(mod repeats {$(
                #[test]
                fn $repeat() {
                    crate::needs_cpu::shared(crate::recovery::$repeat, crate::Example::$example);
                }
            )+})?
        }
    )*};
}

/// Makes the tests of a bulk handler's large backlogs. They take minutes, so they count as repeats of the recovery.
macro_rules! backlog_tests {
    ($example:ident) => {
        mod repeats {
            #[test]
            fn lists_catch_up_with_many_contexts() {
                crate::needs_cpu::alone(crate::backlogs::many_contexts, crate::Example::$example);
            }

            #[test]
            fn lists_store_little_with_few_contexts() {
                crate::needs_cpu::alone(crate::backlogs::few_contexts, crate::Example::$example);
            }
        }
    };
}

backlog_tests!(RustSqlx);

tests! {
    rust_sqlx: RustSqlx => [process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql];
}

mod other_drivers {
    mod repeats {
        tests! {
            rust_or_yours: RustOrYours => [process_with_inbox_sql, put_with_the_extension, batches_with_inbox_sql];
        }
    }
}

mod tools {
    /// Python's consumers share their rules, so fewer tests of recovery cover what differs: how they get a connection.
    mod python {
        backlog_tests!(Psycopg);

        tests! {
            psycopg: Psycopg => [batches_with_inbox_sql] then [process_with_inbox_sql, put_with_the_extension];
        }

        mod other_drivers {
            mod repeats {
                tests! {
                    asyncio: Asyncio => [process_with_inbox_sql];
                    django: Django => [process_with_inbox_sql];
                    sqlalchemy: Sqlalchemy => [put_with_the_extension];
                    sqlalchemy_sync: SqlalchemySync => [process_with_inbox_sql];
                }
            }
        }
    }

    mod node {
        backlog_tests!(Typescript);

        tests! {
            typescript: Typescript => [batches_with_inbox_sql] then [process_with_inbox_sql, put_with_the_extension];
        }
    }

    tests! {
        spring: Spring => [batches_with_inbox_sql] then [process_with_inbox_sql, put_with_the_extension];
    }
}
