//! The example as a process, with `inbox.sql` in a schema of its own.

use std::{
    io,
    process::{Child, Command, Stdio},
};

use inbox_test_support::{Database, wait_for};

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

#[test]
fn it_survives_a_lost_connection_and_a_failure_and_stops_at_ctrl_c() {
    let database = Database::bare();
    let inbox = include_str!("../../../client/inbox.sql");
    database.execute(&format!(
        "CREATE SCHEMA inbox; SET search_path = inbox; {inbox}"
    ));
    database.execute(
        "SELECT inbox.inbox_declare_sequence('billing', ordering => 'arrival');
         CREATE TABLE ledger (n serial CHECK (n > 1), message_id text, context text, payload bytea)",
    );
    let mut blocker = database.observer();
    blocker.batch_execute("BEGIN; LOCK ledger").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_sequential-inbox-example"));
    command
        .env("DATABASE_URL", database.dsn())
        .stdout(Stdio::piped());
    let mut running = Running(command.spawn().unwrap());
    let handler = wait_for("the first handler", || {
        database.value(
            "SELECT min(pid) FROM pg_locks WHERE relation = 'ledger'::regclass AND NOT granted",
        )
    });
    database.terminate(handler);
    drop(blocker);

    let ledger = wait_for("both messages", || {
        database.execute("UPDATE inbox.sequenced_message SET next_attempt_at = now() WHERE next_attempt_at > now() AND leased_until IS NULL");
        let ids: Vec<String> =
            database.value("SELECT ARRAY(SELECT message_id FROM ledger ORDER BY n)");
        (ids.len() > 1).then_some(ids)
    });
    assert_eq!(ledger, ["evt-1", "evt-2"]);

    let interrupt = format!("kill -INT {}", running.0.id());
    assert!(
        Command::new("sh")
            .args(["-c", &interrupt])
            .status()
            .unwrap()
            .success()
    );
    assert!(wait_for("the end", || running.0.try_wait().unwrap()).success());
    let log = io::read_to_string(running.0.stdout.take().unwrap()).unwrap();
    assert_eq!(log.matches("acknowledge").count(), 3, "{log}");
    assert!(
        log.contains("failure not recorded") && log.contains("23514"),
        "{log}"
    );
}
