//! The guard against autocommit and `inbox_retry_all` with each driver, directly and through PgBouncer.
//!
//! Each program claims a new id without a transaction, and then in one. It repeats that until its driver prepares the
//! statement, and prints the SQLSTATE of the first claim and the result of the second. Then it prints the result
//! of the procedure, which must be able to commit.

use std::process::Command;

use inbox_test_support::Database;
use postgres::{Client, NoTls, types::Type};
use sqlx::{Connection, PgConnection, postgres::PgConnectOptions};
use throwaway_cluster::PgBouncer;

use crate::{
    driver::{built, python, service},
    server::{EDITIONS, cluster},
};

const CLAIM: &str = "SELECT inbox.inbox_claim('billing', $1::text)";
const RETRY_ALL: &str = "CALL inbox.inbox_retry_all($1, per_second => $2)";
const ROUNDS: usize = 7;

/// The second claim is only true if the first one has left nothing behind. A program gets the port, and whether it may
/// keep prepared statements.
fn is_guarded(program: impl Fn(&Database, u16, bool) -> Vec<String>) {
    let pgbouncer = PgBouncer::in_front_of(cluster()).unwrap();
    let mut console = Client::connect(&pgbouncer.console_dsn(), NoTls).unwrap();
    for setting in [
        "SET ignore_startup_parameters = 'extra_float_digits'", // JDBC and sqlx send it
        "SET server_idle_timeout = 0", // sqlx needs one session for the two requests of a statement
    ] {
        console.batch_execute(setting).unwrap();
    }
    for edition in EDITIONS {
        for (port, may_prepare) in [(cluster().port(), true), (pgbouncer.port(), false)] {
            let database = edition.database();
            database.execute(
                "SELECT inbox.inbox_grant('service', 'operator');
                 SELECT inbox.inbox_record_failure('mail', id, NULL, '', max_attempts => 1)
                 FROM unnest('{a, b, NULL}'::text[]) AS id",
            );
            let answers = program(&database, port, may_prepare);
            let expected = [&["2D000 true"; ROUNDS][..], &["2 1"]].concat();
            assert_eq!(answers, expected, "{edition:?} at {port}");
        }
    }
}

fn lines_of(mut program: Command, port: u16, may_prepare: bool) -> Vec<String> {
    program.args([ROUNDS.to_string(), may_prepare.to_string()]);
    let output = program.env("PGPORT", port.to_string()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn psycopg() {
    is_guarded(|database, port, may_prepare| {
        lines_of(python(database, "autocommit"), port, may_prepare)
    });
}

#[test]
fn jdbc() {
    let path = format!("{0}:{0}/*", built("java"));
    let arguments = ["-XX:TieredStopAtLevel=1", "-cp", &path, "Autocommit"];
    is_guarded(|database, port, may_prepare| {
        lines_of(service(database, "java", &arguments), port, may_prepare)
    });
}

#[test]
fn pg() {
    let script = built("typescript/autocommit.js");
    is_guarded(|database, port, may_prepare| {
        lines_of(service(database, "node", &[&script]), port, may_prepare)
    });
}

/// The blocking `postgres` is a wrapper of tokio-postgres.
#[test]
fn tokio_postgres() {
    is_guarded(|database, port, may_prepare| {
        let (host, name) = (cluster().host(), database.name());
        let dsn = format!("host={host} port={port} user=service dbname={name}");
        let mut client = Client::connect(&dsn, NoTls).unwrap();
        let round = |id: String| {
            let refusal = match may_prepare {
                true => client.query_one(CLAIM, &[&id]),
                false => client.query_typed_one(CLAIM, &[(&id, Type::TEXT)]),
            };
            let code = refusal.unwrap_err().code().unwrap().code().to_owned();
            let mut transaction = client.transaction().unwrap();
            let is_new: bool = transaction.query_one(CLAIM, &[&id]).unwrap().get(0);
            transaction.commit().unwrap();
            format!("{code} {is_new}")
        };
        let mut answers: Vec<_> = (0..ROUNDS).map(|it| it.to_string()).map(round).collect();
        let row = match may_prepare {
            true => client.query_one(RETRY_ALL, &[&"mail", &100.0]),
            false => {
                client.query_typed_one(RETRY_ALL, &[(&"mail", Type::TEXT), (&100, Type::INT4)])
            }
        };
        let row = row.unwrap();
        answers.push(format!("{} {}", row.get::<_, i64>(0), row.get::<_, i64>(1)));
        answers
    });
}

#[test]
fn sqlx() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    is_guarded(|database, port, may_prepare| {
        let options = PgConnectOptions::new()
            .host(cluster().host())
            .port(port)
            .username("service")
            .database(database.name());
        let claim = |id: usize| {
            let query = sqlx::query_scalar::<_, bool>(CLAIM);
            query.bind(id.to_string()).persistent(may_prepare)
        };
        runtime.block_on(async {
            let mut connection = PgConnection::connect_with(&options).await.unwrap();
            let mut answers = Vec::new();
            for id in 0..ROUNDS {
                let refusal = claim(id).fetch_one(&mut connection).await.unwrap_err();
                let code = refusal.as_database_error().unwrap().code().unwrap();
                let mut transaction = connection.begin().await.unwrap();
                let is_new = claim(id).fetch_one(&mut *transaction).await.unwrap();
                transaction.commit().await.unwrap();
                answers.push(format!("{code} {is_new}"));
            }
            let call = sqlx::query_as::<_, (i64, i64)>(RETRY_ALL).persistent(may_prepare);
            let row = call.bind("mail").bind(100).fetch_one(&mut connection).await;
            let (retried, left_out) = row.unwrap();
            answers.push(format!("{retried} {left_out}"));
            answers
        })
    });
}
