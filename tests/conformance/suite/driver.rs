//! Starts the driver of an example, and talks to it.

use std::{env, process::Command};

use inbox_test_support::Database;
use throwaway_broker::kafka::{SMALL_JVM, spring_class_path};

use crate::{message::Message, process::Process, server::cluster};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Example {
    Psycopg,
    Asyncio,
    Django,
    Sqlalchemy,
    SqlalchemySync,
    Nats,
    Webhook,
    Typescript,
    Java,
    Go,
    Spring,
    Sql,
    RustSqlx,
    /// The Rust client with tokio-postgres, unless `DRIVER` has the command of another one.
    RustOrYours,
}

/// Decides which cases apply. ../README.md describes all but the first two.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Trait {
    /// It is a whole client, whose driver knows all commands and faults.
    Complete,
    /// Its strings can have them.
    NulCharacters,
    RawConnection,
    StackTraces,
    Cancellation,
    SilentRollback,
    EscapingConnection,
    Surrogates,
    DynamicTypes,
    Signals,
    Fork,
    CommitCallbacks,
    Parser,
    Batches,
    LongDelays,
    Concurrency,
    ManyCallers,
    Bulk,
}

impl Trait {
    fn named(name: &str) -> Self {
        match name {
            "raw_connection" => Self::RawConnection,
            "stack_traces" => Self::StackTraces,
            "cancellation" => Self::Cancellation,
            "silent_rollback" => Self::SilentRollback,
            "escaping_connection" => Self::EscapingConnection,
            "surrogates" => Self::Surrogates,
            "dynamic_types" => Self::DynamicTypes,
            "signals" => Self::Signals,
            "fork" => Self::Fork,
            "commit_callbacks" => Self::CommitCallbacks,
            "parser" => Self::Parser,
            "batches" => Self::Batches,
            "long_delays" => Self::LongDelays,
            "concurrency" => Self::Concurrency,
            "many_callers" => Self::ManyCallers,
            "bulk" => Self::Bulk,
            _ => panic!("there is no trait {name}"),
        }
    }
}

fn your_driver() -> Option<String> {
    env::var("DRIVER").ok().filter(|it| !it.is_empty())
}

pub fn built(path: &str) -> String {
    let folder = env::var("EXAMPLES_BUILD").expect("scripts/examples.sh runs this suite");
    format!("{folder}/{path}")
}

/// Returns a command that connects as a role with only the consumer's privileges.
pub fn service(database: &Database, program: &str, arguments: &[&str]) -> Command {
    let mut command = cluster().command(program);
    command
        .args(arguments)
        .env("INBOX_SCHEMA", "inbox")
        .env("PGUSER", "service")
        .env("PGDATABASE", database.name());
    command
}

pub fn python(database: &Database, module: &str) -> Command {
    let mut command = service(database, &built("python/bin/python"), &["-B", "-m", module]);
    command.env("PYTHONPATH", "drivers:../../examples/python");
    command
}

impl Example {
    pub fn has(self, wanted: Trait) -> bool {
        const PACKAGE: &str = "stack_traces silent_rollback surrogates long_delays batches";
        const PYTHON: &str = "dynamic_types signals fork concurrency many_callers bulk";
        const RUST: &str =
            "raw_connection cancellation long_delays batches concurrency many_callers bulk";
        let yours = env::var("TRAITS").unwrap_or_default();
        let lists: &[&str] = match self {
            Self::Psycopg => &[PACKAGE, PYTHON, "escaping_connection"],
            Self::Asyncio => &[PACKAGE, PYTHON, "escaping_connection cancellation"],
            Self::Django => &[PACKAGE, PYTHON],
            Self::Sqlalchemy => &[
                PACKAGE,
                PYTHON,
                "escaping_connection commit_callbacks cancellation",
            ],
            Self::SqlalchemySync => &[PACKAGE, PYTHON, "escaping_connection commit_callbacks"],
            Self::Typescript => &[
                PACKAGE,
                "dynamic_types signals escaping_connection cancellation concurrency many_callers bulk",
            ],
            Self::Spring => &[
                PACKAGE,
                "escaping_connection commit_callbacks cancellation parser",
            ],
            Self::RustOrYours if your_driver().is_some() => &[&yours],
            Self::RustSqlx | Self::RustOrYours => &[RUST],
            Self::Nats | Self::Webhook => &["silent_rollback"],
            Self::Go | Self::Sql => &[],
            Self::Java => &["surrogates"],
        };
        match wanted {
            Trait::Complete => !matches!(
                self,
                Self::Nats | Self::Webhook | Self::Java | Self::Go | Self::Sql
            ),
            Trait::NulCharacters => self != Self::Sql,
            _ => lists
                .join(" ")
                .split_whitespace()
                .map(Trait::named)
                .any(|it| it == wanted),
        }
    }

    pub fn command(self, database: &Database) -> Command {
        let rust = |driver| {
            service(
                database,
                env!("CARGO_BIN_EXE_conformance-driver"),
                &[driver],
            )
        };
        match self {
            Self::Psycopg => python(database, "psycopg_driver"),
            Self::Asyncio => python(database, "asyncio_driver"),
            Self::SqlalchemySync => python(database, "sqlalchemy_sync_driver"),
            Self::Django => python(database, "django_driver"),
            Self::Sqlalchemy => python(database, "sqlalchemy_driver"),
            Self::Nats => python(database, "nats_driver"),
            Self::Webhook => python(database, "webhook_driver"),
            Self::Typescript => service(database, "node", &[&built("typescript/driver.js")]),
            Self::Java => {
                let path = format!("{0}:{0}/*", built("java"));
                service(
                    database,
                    "java",
                    &["-XX:TieredStopAtLevel=1", "-cp", &path, "Driver"],
                )
            }
            Self::Spring => {
                let mut command = service(database, "java", &SMALL_JVM);
                command.args([
                    "-cp",
                    &spring_class_path().unwrap(),
                    "conformance.SpringDriver",
                ]);
                command
            }
            Self::Go => service(database, &built("go/driver"), &[]),
            Self::RustSqlx => rust("sqlx"),
            Self::RustOrYours => match your_driver() {
                Some(command) => service(database, "sh", &["-c", &format!("exec {command}")]),
                None => rust("tokio-postgres"),
            },
            Self::Sql => service(database, "psql", &["--no-psqlrc", "--quiet"]),
        }
    }
}

const PSQL_ANSWER: &str = "\\if :ERROR \\echo error :LAST_ERROR_MESSAGE \\else \\echo ok \\endif";

pub struct Driver {
    example: Example,
    command: Command,
    pub process: Process,
}

impl Driver {
    pub fn start(example: Example, mut command: Command) -> Self {
        let process = Process::start(&mut command);
        Self {
            example,
            command,
            process,
        }
    }

    /// Replaces its process by one with these environment variables.
    pub fn restart(&mut self, variables: &[(&str, String)]) {
        self.process.kill();
        self.command.envs(variables.iter().cloned());
        self.process = Process::start(&mut self.command);
    }

    /// Returns the answer. If the driver dies instead, restarts it and returns `None`.
    pub fn ask(&mut self, command: &str, message: &Message) -> Option<String> {
        let mut line = format!("{command} {}", message.encode());
        if self.example == Example::Sql {
            line = format!("CALL drive('{line}');\n{PSQL_ANSWER}");
        }
        let answer = self.process.ask(&line);
        if answer.is_none() {
            self.restart(&[]);
        }
        answer
    }
}
