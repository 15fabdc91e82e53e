//! Sessions in which pages can be counted.
//!
//! The pages of a query include those that planning reads, and other databases can make a session plan again. An
//! installation overflows the server's queue of invalidations, which empties the caches of all sessions. After a new
//! multixact, VACUUM updates `relminmxid`, which invalidates the plans for its table.

use std::{
    ops::{Deref, DerefMut},
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
};

use throwaway_cluster::Cluster;

use super::session::{Session, start_server};
use crate::editions::Edition;

/// A session in a new database, on a server that no other test uses until it ends.
pub struct Alone {
    session: Session,
    _server: MutexGuard<'static, Cluster>,
}

impl Alone {
    pub fn new(edition: Edition) -> Self {
        static SERVER: LazyLock<Mutex<Cluster>> = LazyLock::new(|| Mutex::new(start_server()));
        let server = SERVER.lock().unwrap_or_else(PoisonError::into_inner);
        Self {
            session: Session::new(&edition.database(&server)),
            _server: server,
        }
    }
}

impl Deref for Alone {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl DerefMut for Alone {
    fn deref_mut(&mut self) -> &mut Session {
        &mut self.session
    }
}
