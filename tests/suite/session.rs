//! Sessions that show results as psql does. A message is the SQL of its arguments, such as
//! `'line', 'm1', 'c', 'x'`, so that a test can pass it to any function of the protocol.

use std::sync::OnceLock;

use inbox_test_support::{Database, inbox::server_error};
use postgres::{Client, Error, SimpleQueryMessage, error::DbError};
use throwaway_cluster::Cluster;

use crate::editions::Edition;

/// The sequence `line`, ordered by arrival.
pub const LINE: &str = "SELECT inbox_declare_sequence('line', ordering => 'arrival')";

/// The same, but nothing waits for a dead letter.
pub const SKIPPING_LINE: &str =
    "SELECT inbox_declare_sequence('line', ordering => 'arrival', on_failure => 'skip')";

/// The sequence `account`, ordered by position.
pub const ACCOUNT: &str = "SELECT inbox_declare_sequence('account', ordering => 'position')";

/// The sequence `order`, which `placed` completes.
pub const ORDER: &str = r#"SELECT inbox_declare_sequence('order', '1 day', '[
    {"type": "placed"},
    {"type": "paid", "optional": true, "releaseCondition": {"predecessor": "placed"}},
    {"type": "noted", "optional": true}]')"#;

/// Autovacuum would change the costs at random.
pub fn start_server() -> Cluster {
    let builder = Cluster::builder().fsync(false);
    builder.setting("autovacuum", "off").start().unwrap()
}

pub fn server() -> &'static Cluster {
    static SERVER: OnceLock<Cluster> = OnceLock::new();
    SERVER.get_or_init(start_server)
}

impl Edition {
    /// Opens a session in a new database, and runs these declarations.
    pub fn session(self, declarations: &[&str]) -> Session {
        let mut session = Session::new(&self.database(server()));
        session.run(&declarations.join(";"));
        session
    }
}

pub struct Session {
    client: Client,
    pub database: Database,
}

impl Session {
    /// No test expects a wait that ends by itself, so a wait for a lock fails instead of hanging.
    pub fn new(database: &Database) -> Self {
        let mut client = database.observer();
        client.batch_execute("SET lock_timeout = '10s'").unwrap();
        let database = database.clone();
        Self { client, database }
    }

    pub fn another(&self) -> Self {
        Self::new(&self.database)
    }

    pub fn try_rows(&mut self, sql: &str) -> Result<Vec<String>, Error> {
        let messages = self.client.simple_query(sql)?;
        let rows = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                let values = (0..row.len()).map(|column| row.get(column).unwrap_or("NULL"));
                Some(values.collect::<Vec<_>>().join("|"))
            }
            _ => None,
        });
        Ok(rows.collect())
    }

    /// Returns the rows of a query, with `|` between the columns.
    #[track_caller]
    pub fn rows(&mut self, sql: &str) -> Vec<String> {
        match self.try_rows(sql) {
            Ok(rows) => rows,
            Err(error) => panic!("{sql}: {error:?}"),
        }
    }

    #[track_caller]
    pub fn run(&mut self, sql: &str) {
        self.rows(sql);
    }

    #[track_caller]
    pub fn number(&mut self, sql: &str) -> u64 {
        self.rows(sql).concat().parse().expect(sql)
    }

    /// Compares the rows of a query, with a space between them.
    #[track_caller]
    pub fn expect(&mut self, sql: &str, rows: &str) {
        assert_eq!(self.rows(sql).join(" "), rows, "{sql}");
    }

    /// Checks the SQLSTATE of a statement that must fail.
    #[track_caller]
    pub fn expect_error(&mut self, sql: &str, sqlstate: &str) -> DbError {
        let error = server_error(&self.try_rows(sql).expect_err(sql)).clone();
        assert_eq!(error.code().code(), sqlstate, "{sql}: {error}");
        error
    }

    /// Begins a transaction, and takes a message whose turn it must be.
    #[track_caller]
    pub fn start_handler(&mut self, message: &str) {
        self.expect(&format!("BEGIN; SELECT inbox_take({message})"), "t");
    }

    #[track_caller]
    pub fn finish_handler(&mut self) {
        self.run("SELECT inbox_done(); COMMIT");
    }

    /// Compares the result of a take or a batch, in a transaction whose handler succeeds.
    #[track_caller]
    pub fn expect_take(&mut self, call: &str, result: &str) {
        self.expect(&format!("BEGIN; SELECT {call}"), result);
        self.finish_handler();
    }

    /// Delivers a message whose handler must run.
    #[track_caller]
    pub fn process(&mut self, message: &str) {
        self.expect_take(&format!("inbox_take({message})"), "t");
    }

    /// Delivers a message whose handler must not run.
    #[track_caller]
    pub fn decline(&mut self, message: &str) {
        self.expect_take(&format!("inbox_take({message})"), "f");
    }

    /// Stores a message that must be new.
    #[track_caller]
    pub fn put(&mut self, message: &str) {
        self.expect(&format!("SELECT inbox_put({message})"), "t");
    }

    /// Records a permanent failure.
    #[track_caller]
    pub fn dead_letter(&mut self, message: &str) {
        let call = format!("SELECT inbox_record_failure({message}, max_attempts => 1)");
        self.expect(&call, "dead_letter");
    }

    /// Works as a poller until nothing is due. Returns the ids whose handlers ran, in order.
    #[track_caller]
    pub fn drain(&mut self, consumer: &str) -> String {
        let poll = format!(
            "SELECT id, format('%L, %L, %L, %L, %L, %L', '{consumer}', id, context, payload, type, position)
             FROM inbox_poll('{consumer}')"
        );
        let mut handled = Vec::new();
        for _ in 0..100 {
            let rows = self.rows(&poll);
            if rows.is_empty() {
                return handled.join(" ");
            }
            for row in rows {
                let (id, message) = row.split_once('|').unwrap();
                if self.rows(&format!("BEGIN; SELECT inbox_take({message})")) == ["t"] {
                    handled.push(id.to_owned());
                }
                self.finish_handler();
            }
        }
        panic!("the polls of {consumer} never end; handled: {handled:?}");
    }

    /// Moves every stored time into the past. A negative interval is a clock that is set back.
    #[track_caller]
    pub fn let_time_pass(&mut self, interval: &str) {
        let updates = self.rows(&format!(
            "SELECT format('UPDATE ONLY %s SET %s', attrelid::regclass,
                 string_agg(format('%I = %1$I - interval ''{interval}''', attname), ', '))
             FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
             WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace
               AND atttypid = 'timestamptz'::regtype AND NOT attisdropped
             GROUP BY attrelid"
        ));
        self.run(&updates.join(";"));
    }

    #[track_caller]
    pub fn housekeep(&mut self) {
        self.run("CALL inbox_run_housekeeping()");
    }
}
