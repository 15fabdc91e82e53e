//! Runs a test with the extension and with `inbox.sql`. If the variable `GENERAL_PATH` is set, it only runs with `inbox.sql`,
//! whose ordinary path is turned off.

use std::{
    env,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    thread,
};

use inbox_test_support::{Database, releases::INBOX_SQL};
use throwaway_cluster::Cluster;

#[derive(Debug, Clone, Copy)]
pub enum Edition {
    Extension,
    InboxSql,
}

/// For a test that needs both at once.
pub const EDITIONS: [Edition; 2] = [Edition::Extension, Edition::InboxSql];

fn tests_general_path() -> bool {
    env::var_os("GENERAL_PATH").is_some()
}

/// Runs a test for each edition, in a thread whose name a failure shows.
pub fn in_both_editions(test: impl Fn(Edition) + Sync) {
    let name = thread::current().name().unwrap_or_default().to_owned();
    let editions = match tests_general_path() {
        true => &[Edition::InboxSql][..],
        false => &EDITIONS,
    };
    let failed = editions.iter().copied().filter(|&edition| {
        let thread = thread::Builder::new().name(format!("{name} ({edition:?})"));
        thread::scope(|scope| {
            let running = thread.spawn_scoped(scope, || test(edition));
            running.unwrap().join().is_err()
        })
    });
    let failed: Vec<Edition> = failed.collect();
    assert!(failed.is_empty(), "failed in {failed:?}");
}

impl Edition {
    pub fn template(self) -> &'static str {
        match self {
            Self::Extension => "with_extension",
            Self::InboxSql => "with_inbox_sql",
        }
    }

    pub fn installation(self) -> &'static str {
        match self {
            Self::Extension => "CREATE EXTENSION sequential_inbox",
            Self::InboxSql => INBOX_SQL,
        }
    }

    /// Creates a database with this edition, and with the table `ledger` of [`Database`].
    pub fn database(self, cluster: &Cluster) -> Database {
        static NUMBER: AtomicU32 = AtomicU32::new(1);
        self.create_template(cluster);
        let name = format!("edition_{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        let create = format!("CREATE DATABASE {name} TEMPLATE {}", self.template());
        cluster.sql("postgres", &create).unwrap();
        Database::named(cluster, &name)
    }

    /// Does nothing if the server has it.
    fn create_template(self, cluster: &Cluster) {
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let name = self.template();
        let exists = format!("SELECT EXISTS (SELECT FROM pg_database WHERE datname = '{name}')");
        if !Database::named(cluster, "postgres").value::<bool>(&exists) {
            cluster.createdb(name).unwrap();
            let template = Database::named(cluster, name);
            template.execute(self.installation());
            if tests_general_path() {
                template.execute(include_str!("../support/general_path.sql"));
            }
            template.execute("CREATE TABLE ledger (entry text)");
        }
    }
}
