//! Runs a test with the extension and with `inbox.sql`. Two variables leave out the extension: `INBOX_SQL` names the file
//! to install, and `GENERAL_PATH` turns its ordinary path off.

use std::{env, fs, sync::LazyLock, thread};

use inbox_test_support::{Database, releases::INBOX_SQL, with_repeats};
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
    in_editions(&EDITIONS, test);
}

/// For a slow test of SQL that both editions share. Its run with `inbox.sql` counts as a repeat.
pub fn in_sampled_editions(test: impl Fn(Edition) + Sync) {
    match with_repeats() {
        true => in_both_editions(test),
        false => in_editions(&[Edition::Extension], test),
    }
}

fn in_editions(editions: &[Edition], test: impl Fn(Edition) + Sync) {
    let name = thread::current().name().unwrap_or_default().to_owned();
    let editions = match tests_general_path() || env::var_os("INBOX_SQL").is_some() {
        true => &[Edition::InboxSql][..],
        false => editions,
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
    pub fn installation(self) -> &'static str {
        static FILE: LazyLock<String> = LazyLock::new(|| match env::var_os("INBOX_SQL") {
            Some(file) => fs::read_to_string(file).expect("INBOX_SQL names a readable file"),
            None => INBOX_SQL.to_owned(),
        });
        match self {
            Self::Extension => "CREATE EXTENSION sequential_inbox",
            Self::InboxSql => &FILE,
        }
    }

    /// Returns the statements that turn an older `inbox.sql` into this version of the edition.
    pub fn upgrade_from_file(self) -> &'static str {
        match self {
            Self::Extension => crate::installing::MOVE,
            Self::InboxSql => self.installation(),
        }
    }

    /// Creates a database with this edition, and with the table `ledger` of [`Database`].
    pub fn database(self, cluster: &Cluster) -> Database {
        let turn_off = match tests_general_path() {
            true => include_str!("../support/general_path.sql"),
            false => "",
        };
        let install = self.installation();
        Database::after_on(
            cluster,
            &format!("{install}; {turn_off}; CREATE TABLE ledger (entry text)"),
        )
    }
}
