//! The server, and a database for each test.

use std::sync::LazyLock;

use inbox_test_support::Database;
use throwaway_cluster::Cluster;

pub const INBOX_SQL: &str = include_str!("../../../client/inbox.sql");

#[derive(Debug, Clone, Copy)]
pub enum Edition {
    Extension,
    InboxSql,
}

pub const EDITIONS: [Edition; 2] = [Edition::Extension, Edition::InboxSql];

pub fn cluster() -> &'static Cluster {
    static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| {
        let cluster = Cluster::builder()
            .fsync(false)
            .setting("max_connections", "300")
            .setting("log_line_prefix", "%d ")
            // For the fault `hanging_commit`.
            .setting("synchronous_standby_names", "absent")
            .setting("synchronous_commit", "local")
            .start()
            .unwrap();
        cluster
            .sql("postgres", "CREATE ROLE service LOGIN")
            .unwrap();
        cluster
    });
    &CLUSTER
}

impl Edition {
    /// Creates a database with the inbox in the schema `inbox`, which is on no search path.
    pub fn database(self) -> Database {
        let database = Database::bare_on(cluster());
        let install = match self {
            Self::Extension => "CREATE EXTENSION sequential_inbox",
            Self::InboxSql => INBOX_SQL,
        };
        let install = format!("CREATE SCHEMA inbox; SET search_path = inbox; {install}");
        database.observer().batch_execute(&install).unwrap();
        database.execute(include_str!("../../../examples/setup.sql"));
        database.execute(include_str!("setup.sql"));
        database
    }
}
