//! The example as a process, with `inbox.sql` in a schema of its own.

use std::process::{Child, Command, Stdio};

use inbox_test_support::{Database, wait_for};

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

#[test]
fn a_failed_message_is_retried_before_its_successor() {
    let database = Database::bare();
    let inbox = include_str!("../../../client/inbox.sql");
    database.execute(&format!(
        "CREATE SCHEMA inbox; SET search_path = inbox; {inbox}"
    ));
    database.execute(
        "SELECT inbox.inbox_declare_sequence('billing', ordering => 'arrival');
         CREATE TABLE ledger (n serial CHECK (n > 1), message_id text, context text, payload bytea)",
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_sequential-inbox-example"));
    command
        .env("DATABASE_URL", database.dsn())
        .stdout(Stdio::null());
    let _running = Running(command.spawn().unwrap());
    let ledger = wait_for("both messages", || {
        let ids: Vec<String> =
            database.value("SELECT ARRAY(SELECT message_id FROM ledger ORDER BY n)");
        (ids.len() > 1).then_some(ids)
    });
    assert_eq!(ledger, ["evt-1", "evt-2"]);
}

#[test]
fn the_guide_shows_this_program() {
    let (_, program) = include_str!("../src/main.rs").split_once("\n\n").unwrap();
    assert!(include_str!("../../../docs/rust.md").contains(program));
}
