//! Starts the driver of an example, and talks to it.

use std::{env, process::Command};

use inbox_test_support::Database;
use throwaway_broker::kafka::{SMALL_JVM, spring_class_path};

use crate::{message::Message, process::Process, server::cluster};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Example {
    Psycopg,
    Django,
    Sqlalchemy,
    Nats,
    Webhook,
    Typescript,
    Java,
    Spring,
    Sql,
    Rust,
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
    /// Returns whether it is a complete worker, whose driver knows all commands and faults.
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Psycopg | Self::Typescript | Self::Spring)
    }

    pub fn command(self, database: &Database) -> Command {
        match self {
            Self::Psycopg => python(database, "psycopg_driver"),
            Self::Django => python(database, "django_driver"),
            Self::Sqlalchemy => python(database, "sqlalchemy_driver"),
            Self::Nats => python(database, "nats_driver"),
            Self::Webhook => python(database, "webhook_driver"),
            Self::Typescript => service(database, "node", &[&built("typescript/driver.js")]),
            Self::Java => service(database, "java", &["-XX:TieredStopAtLevel=1", "Driver"]),
            Self::Spring => {
                let mut command = service(database, "java", &SMALL_JVM);
                command.args([
                    "-cp",
                    &spring_class_path().unwrap(),
                    "conformance.SpringDriver",
                ]);
                command
            }
            Self::Rust => service(database, env!("CARGO_BIN_EXE_conformance-driver"), &[]),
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

    /// Returns the answer. If the driver dies instead, restarts it and returns `None`.
    pub fn ask(&mut self, command: &str, message: &Message) -> Option<String> {
        let mut line = format!("{command} {}", message.encode());
        if self.example == Example::Sql {
            line = format!("CALL drive('{line}');\n{PSQL_ANSWER}");
        }
        let answer = self.process.ask(&line);
        if answer.is_none() {
            self.process = Process::start(&mut self.command);
        }
        answer
    }
}
