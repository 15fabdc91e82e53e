//! What follows when a connection has died, has fallen silent, or leads to a demoted primary.
//!
//! `process` and `process_batch` have no other connection on which they could record a failure. They
//! return an error, and the consumer records the failure when the caller repeats the message.
//! Otherwise a handler that always loses its connection would block its partition.

use std::{collections::HashMap, fmt, sync::Mutex};

use crate::{
    deadline::DEADLINE,
    delivery::Key,
    driver::{Connection, Driver},
    error::{Error, HandlerError},
    lock::lock,
};

/// A consumer remembers no more messages.
const CAPACITY: usize = 1_000;

/// The broker's messages that may have ended their connection. When one is repeated, each message of
/// its batch runs alone. It may have a failure that is left to record, for each inbox.
#[derive(Default)]
pub(crate) struct Losses(Mutex<HashMap<Key, HashMap<String, HandlerError>>>);

impl Losses {
    pub(crate) fn has_any(&self, mut keys: impl Iterator<Item = Key>) -> bool {
        let all = lock(&self.0);
        !all.is_empty() && keys.any(|it| all.contains_key(&it))
    }

    /// Forgets a message of this inbox, and returns its failure.
    pub(crate) fn take(&self, key: &Key, inbox: &str) -> Option<HandlerError> {
        let mut all = lock(&self.0);
        let failures = all.get_mut(key)?;
        let failure = failures.remove(inbox);
        if failures.is_empty() {
            all.remove(key);
        }
        failure
    }

    /// Keeps what is already known about the message.
    pub(crate) fn add(&self, key: Key, inbox: &str, failure: Option<HandlerError>) {
        let mut all = lock(&self.0);
        // They pile up if the broker gives them to other processes. One that does come back here only
        // runs once more.
        if all.len() >= CAPACITY {
            all.clear();
        }
        let failures = all.entry(key).or_default();
        if let Some(failure) = failure {
            failures.entry(inbox.to_owned()).or_insert(failure);
        }
    }
}

/// Shows no errors, because they may quote a payload.
impl fmt::Debug for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Losses({})", lock(&self.0).len())
    }
}

/// Closes a pool's connection if an error shows that it is silent, or leads to a demoted primary. The
/// pool would keep it, and only a new one finds the successor.
pub(crate) async fn close_if_useless<C: Connection<P>, P>(
    connection: &mut C,
    error: Option<&Error>,
) {
    let Some(error) = error.filter(|_| C::is_pooled(connection)) else {
        return;
    };
    let connection = connection.driver();
    if error.is_silent() {
        connection.abandon();
    } else if error.is_read_only() {
        // sqlx cannot close a borrowed connection, so the session ends itself, with its own role.
        let end = "SELECT pg_catalog.set_config('role', 'none', true),
            pg_catalog.pg_terminate_backend(pg_catalog.pg_backend_pid())";
        _ = connection
            .autocommit(end.to_owned(), Vec::new(), Some(DEADLINE))
            .await;
        // This fails once the driver has seen the socket close, which is what a pool asks it.
        _ = connection.begin().await;
    }
}
