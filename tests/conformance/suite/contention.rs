//! Another service that keeps locking the row which the `contended` faults of handler.sql update.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
};

use inbox_test_support::Database;
use postgres::Client;

use crate::process::PAUSE;

/// It gives way only to a session that has waited for longer than a batch may, and takes the row again after it.
pub struct Rival {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

const LOCK: &str = "BEGIN; SELECT FROM total FOR UPDATE";

fn hold(mut session: Client, is_over: &AtomicBool) {
    let has_waiter = "SELECT FROM pg_locks WHERE waitstart < clock_timestamp() - interval '50 ms'
                      AND pg_backend_pid() = ANY (pg_blocking_pids(pid))";
    while !is_over.load(SeqCst) {
        if !session.query(has_waiter, &[]).unwrap().is_empty() {
            session.batch_execute(&format!("COMMIT; {LOCK}")).unwrap();
        }
        thread::sleep(PAUSE);
    }
    session.batch_execute("COMMIT").unwrap();
}

impl Rival {
    /// Resets the total, and returns when it has the row.
    pub fn start(database: &Database) -> Self {
        let mut session = database.observer();
        session.batch_execute("UPDATE total SET n = 0").unwrap();
        session.batch_execute(LOCK).unwrap();
        let is_over = Arc::<AtomicBool>::default();
        let flag = is_over.clone();
        let thread = Some(thread::spawn(move || hold(session, &flag)));
        Self { is_over, thread }
    }
}

impl Drop for Rival {
    fn drop(&mut self) {
        self.is_over.store(true, SeqCst);
        let result = self.thread.take().map(JoinHandle::join);
        assert!(thread::panicking() || matches!(result, Some(Ok(()))));
    }
}
