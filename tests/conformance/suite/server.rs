//! The server, and a database for each test.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read, Seek, SeekFrom},
    sync::{
        LazyLock, Mutex, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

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
    static CLUSTER: LazyLock<Cluster> = LazyLock::new(start_cluster);
    &CLUSTER
}

/// Starts another server, for a test that stops it.
pub fn start_cluster() -> Cluster {
    let cluster = Cluster::builder()
        .fsync(false)
        .setting("max_connections", "500")
        // Each round of autovacuum starts a process for every database, and those of finished cases pile up.
        .setting("autovacuum_naptime", "10min")
        .setting("log_line_prefix", "%d %p ")
        // For the fault `hanging_commit`.
        .setting("synchronous_standby_names", "absent")
        .setting("synchronous_commit", "local")
        .start()
        .unwrap();
    cluster
        .sql("postgres", "CREATE ROLE service LOGIN")
        .unwrap();
    cluster
}

/// How long the server's log was when each database was created. The cases that measure time read the log in a loop, and
/// would be late if they also read the statements of all earlier cases.
static LOG_STARTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// Returns what the server has logged for this database.
pub fn server_log(database: &Database) -> Vec<String> {
    let lines = log_of_sessions(database).into_iter();
    lines.map(|(_, line)| line).collect()
}

/// Does the same, with the process id of each line's session.
pub fn log_of_sessions(database: &Database) -> Vec<(u32, String)> {
    let start = LOG_STARTS.lock().unwrap().get(database.name()).copied();
    let mut file = File::open(cluster().log_path()).unwrap();
    file.seek(SeekFrom::Start(start.unwrap_or(0))).unwrap();
    let mut log = Vec::new();
    file.read_to_end(&mut log).unwrap();
    let prefix = format!("{} ", database.name());
    // A statement can have several lines, and only the first has the prefix.
    let log = String::from_utf8_lossy(&log).replace("\n\t", " ");
    let lines = log.lines().filter_map(|line| line.strip_prefix(&prefix));
    lines
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(pid, line)| Some((pid.parse().ok()?, line.to_owned())))
        .collect()
}

fn create_database(options: &str) -> Database {
    static NUMBER: AtomicU32 = AtomicU32::new(1);
    let name = format!("case_{}", NUMBER.fetch_add(1, Ordering::Relaxed));
    let create = format!("CREATE DATABASE {name} {options}");
    cluster().sql("postgres", &create).unwrap();
    let start = fs::metadata(cluster().log_path()).unwrap().len();
    LOG_STARTS.lock().unwrap().insert(name.clone(), start);
    Database::named(cluster(), &name)
}

/// A database for each edition, which is made when it is first needed.
type Templates = [OnceLock<Database>; 2];

impl Edition {
    /// Creates a database with the inbox in the schema `inbox`, which is on no search path.
    pub fn database(self) -> Database {
        static TEMPLATES: Templates = [OnceLock::new(), OnceLock::new()];
        self.copy(&TEMPLATES, "UTF8")
    }

    /// Does the same with an encoding that lacks most characters.
    pub fn latin1_database(self) -> Database {
        static TEMPLATES: Templates = [OnceLock::new(), OnceLock::new()];
        self.copy(&TEMPLATES, "LATIN1")
    }

    /// Does the same without an encoding: the server neither checks nor converts texts.
    pub fn sql_ascii_database(self) -> Database {
        static TEMPLATES: Templates = [OnceLock::new(), OnceLock::new()];
        self.copy(&TEMPLATES, "SQL_ASCII")
    }

    /// Does the same on another server.
    pub fn database_on(self, server: &Cluster) -> Database {
        self.install(Database::bare_on(server))
    }

    fn copy(self, templates: &Templates, encoding: &str) -> Database {
        let template = templates[self as usize].get_or_init(|| {
            self.install(create_database(&format!(
                "TEMPLATE template0 ENCODING {encoding}"
            )))
        });
        create_database(&format!("TEMPLATE {}", template.name()))
    }

    fn install(self, database: Database) -> Database {
        let install = match self {
            Self::Extension => "CREATE EXTENSION sequential_inbox",
            Self::InboxSql => INBOX_SQL,
        };
        let install = format!("CREATE SCHEMA inbox; SET search_path = inbox; {install}");
        database.observer().batch_execute(&install).unwrap();
        database.execute(include_str!("../../../examples/setup.sql"));
        database.execute(include_str!("setup.sql"));
        database.execute(include_str!("handler.sql"));
        database.execute(include_str!("refusals.sql"));
        database
    }
}
