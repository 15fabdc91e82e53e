//! The protocol through PgBouncer in transaction mode.

use postgres::{Client, NoTls, SimpleQueryMessage, error::SqlState};
use throwaway_cluster::PgBouncer;

use crate::{
    driver::Example,
    rules,
    server::{EDITIONS, Edition, cluster},
};

#[test]
fn psycopg_conforms_through_pgbouncer() {
    psycopg_conforms(Edition::InboxSql);
}

fn psycopg_conforms(edition: Edition) {
    let pgbouncer = PgBouncer::in_front_of(cluster()).unwrap();
    rules::calls_at(pgbouncer.port(), Example::Psycopg, edition);
}

fn value(client: &mut Client, query: &str) -> String {
    let answer = client.simple_query(query).expect(query);
    let value = answer.iter().find_map(|it| match it {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    value.expect(query).to_owned()
}

fn is_refused(client: &mut Client, sql: &str) -> bool {
    let error = client.batch_execute(sql).err();
    let refusal = error.inspect(|it| {
        assert_eq!(
            it.code(),
            Some(&SqlState::INVALID_TRANSACTION_TERMINATION),
            "{it:?}"
        )
    });
    refusal.is_some()
}

#[test]
fn the_commit_guard_leaves_nothing_to_the_next_client_of_pgbouncer() {
    let pgbouncer = PgBouncer::in_front_of(cluster()).unwrap();
    // All clients of a database share one session of the server.
    let mut console = Client::connect(&pgbouncer.console_dsn(), NoTls).unwrap();
    console.batch_execute("SET default_pool_size = 1").unwrap();
    console
        .batch_execute("SET server_idle_timeout = 0")
        .unwrap();
    for edition in EDITIONS {
        let database = edition.database();
        let dsn = format!(
            "host={} port={} user=service dbname={}",
            cluster().host(),
            pgbouncer.port(),
            database.name()
        );
        let [mut first, mut next] = [(); 2].map(|()| Client::connect(&dsn, NoTls).unwrap());
        let session = value(&mut first, "SELECT pg_backend_pid()");
        let take = "SELECT inbox.inbox_take('plain', 'evt-1', NULL, NULL)";
        assert!(is_refused(&mut first, take), "autocommit");
        for end in ["COMMIT", "ROLLBACK", "SELECT inbox.inbox_done(); COMMIT"] {
            assert_eq!(value(&mut first, &format!("BEGIN; {take}")), "t");
            assert_eq!(is_refused(&mut first, end), end == "COMMIT");
            assert_eq!(value(&mut next, "SELECT pg_backend_pid()"), session);
            assert_eq!(value(&mut next, "SELECT count(*) FROM pg_cursors"), "0");
            assert!(is_refused(&mut next, "SELECT inbox.inbox_done()"));
        }
        assert_eq!(value(&mut next, take), "f");
    }
}

mod repeats {
    use super::*;

    #[test]
    fn psycopg_conforms_through_pgbouncer_with_the_extension() {
        psycopg_conforms(Edition::Extension);
    }
}
