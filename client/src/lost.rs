//! What follows when a connection has died, or leads to a demoted primary.
//!
//! `process` and `process_batch` have no other connection on which they could record a failure. They
//! return an error, and the consumer records the failure when the caller repeats the message.
//! Otherwise a handler that always loses its connection would block its partition.

use std::{
    collections::HashMap,
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::{
    delivery::{Delivery, Key},
    driver::{Connection, Driver},
    error::{Error, HandlerError},
};

/// A consumer remembers no more messages.
const CAPACITY: usize = 1_000;

/// What a consumer knows about a message whose connection was lost.
pub(crate) enum Loss {
    /// It may be the cause. When it is repeated, each message of its batch runs alone.
    Suspected,
    /// Its handler has failed with this error, which the inbox has not recorded.
    Unrecorded(HandlerError),
}

#[derive(Default)]
pub(crate) struct Losses(Mutex<HashMap<Key, Loss>>);

impl Losses {
    fn all(&self) -> MutexGuard<'_, HashMap<Key, Loss>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_any_of(&self, batch: &[Delivery<'_, '_>]) -> bool {
        let all = self.all();
        let has = |it: &Delivery<'_, '_>| !it.is_leased && all.contains_key(&it.key());
        !all.is_empty() && batch.iter().any(has)
    }

    pub(crate) fn take(&self, delivery: &Delivery<'_, '_>) -> Option<Loss> {
        let mut all = self.all();
        if all.is_empty() || delivery.is_leased {
            return None;
        }
        all.remove(&delivery.key())
    }

    /// Keeps what is already known about the message. A leased one is left to the inbox, which counts
    /// expired leases.
    pub(crate) fn add(&self, delivery: &Delivery<'_, '_>, loss: Loss) {
        if delivery.is_leased {
            return;
        }
        let mut all = self.all();
        // They pile up if the broker gives them to other processes. One that does come back here only
        // runs once more.
        if all.len() >= CAPACITY {
            all.clear();
        }
        all.entry(delivery.key()).or_insert(loss);
    }
}

/// Shows no errors, because they may quote a payload.
impl fmt::Debug for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Losses({})", self.all().len())
    }
}

/// Closes a pool's connection if an error shows that it leads to a demoted primary. It is healthy
/// otherwise, so the pool would keep it, and only a new one finds the successor.
///
/// Neither driver can close a borrowed connection, so its session ends itself.
pub(crate) async fn leave_demoted<C: Connection<P>, P>(connection: &mut C, error: Option<&Error>) {
    if C::is_pooled(connection) && error.is_some_and(Error::is_read_only) {
        // Only the session's own role may end it.
        let end = "SELECT pg_catalog.set_config('role', 'none', true),
            pg_catalog.pg_terminate_backend(pg_catalog.pg_backend_pid())";
        let connection = connection.driver();
        _ = connection.autocommit(end.to_owned(), Vec::new()).await;
        // This fails once the driver has seen the socket close, which is what a pool asks it.
        _ = connection.begin().await;
    }
}
