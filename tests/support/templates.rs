//! Installing the inbox takes several times as long as copying a database that has it.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Mutex, PoisonError},
};

use throwaway_cluster::Cluster;

use crate::{Database, cluster, releases::INBOX_SQL};

impl Database {
    /// Creates a database in which these statements have run. They run only once, in a template. A copy lacks what
    /// `ALTER DATABASE` has set, and has the same salt as all other copies.
    pub fn after(statements: &str) -> Self {
        Self::after_on(cluster(), statements)
    }

    /// Does the same on another server. Its background worker must be off, because a session prevents a copy.
    pub fn after_on(cluster: &Cluster, statements: &str) -> Self {
        Self::copy(cluster, &template(cluster, statements))
    }

    /// Creates a database with `inbox.sql` in the schema `inbox`, which is not in the `search_path`.
    pub fn as_in_the_readme() -> Self {
        Self::after(&format!("SET inbox_install.schema = 'inbox'; {INBOX_SQL}"))
    }
}

/// Returns the name of the template, and creates it if the server lacks it.
fn template(cluster: &Cluster, statements: &str) -> String {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let mut hasher = DefaultHasher::new();
    statements.hash(&mut hasher);
    let name = format!("template_{:x}", hasher.finish());
    let server = Database::named(cluster, "postgres");
    let exists = format!("SELECT EXISTS (SELECT FROM pg_database WHERE datname = '{name}')");
    if !server.value::<bool>(&exists) {
        // It gets its name last, so a failed installation is never copied.
        let draft = Database::bare_on(cluster);
        draft.execute(statements);
        let rename = format!("ALTER DATABASE {} RENAME TO {name}", draft.name());
        drop(draft);
        server.execute(&rename);
    }
    name
}
