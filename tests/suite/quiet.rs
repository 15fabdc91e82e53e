//! Sessions whose pages and memory can be measured, because no other test invalidates their plans.
//!
//! Replanning reads pages and fragments the heap, and work in another database can cause it. An installation overflows
//! the server's invalidation queue, which empties the caches of all sessions. After a new multixact, VACUUM updates
//! `relminmxid`, which invalidates the plans for its table.

use std::{
    ops::{Deref, DerefMut},
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
};

use throwaway_cluster::Cluster;

use crate::editions::Edition;
use crate::session::{Session, start_server};

/// A session in a new database, on a server without autovacuum. Other tests wait for the server until it is dropped.
pub struct QuietSession {
    session: Session,
    _server: MutexGuard<'static, Cluster>,
}

impl QuietSession {
    pub fn new(edition: Edition) -> Self {
        static SERVER: LazyLock<Mutex<Cluster>> = LazyLock::new(|| Mutex::new(start_server()));
        let server = SERVER.lock().unwrap_or_else(PoisonError::into_inner);
        Self {
            session: Session::new(&edition.database(&server)),
            _server: server,
        }
    }
}

impl Deref for QuietSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl DerefMut for QuietSession {
    fn deref_mut(&mut self) -> &mut Session {
        &mut self.session
    }
}
