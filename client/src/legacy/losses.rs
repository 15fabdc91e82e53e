//! What follows when a connection has died, has fallen silent, or leads to a demoted primary.
//!
//! `process` and `process_batch` have no other connection on which they could record a failure. They
//! return an error, and the consumer records the failure when the caller repeats the message.
//! Otherwise a handler that always loses its connection would block its partition.

use std::{collections::HashMap, fmt, sync::Mutex};

use crate::{
    driver::{Connection, Driver},
    error::{Error, HandlerError},
    inbox::delivery::{Delivery, Key},
    lock::lock,
    processing::{
        connection::end_own_session,
        failure::{Failure, Kind},
        policy::Policy,
    },
    verdict::Verdict,
};

/// The most messages that `Losses` remembers.
const CAPACITY: usize = 1_000;

/// The broker's messages during which a connection was lost, so that their handlers may be the cause. If the caller
/// repeats a batch with such a message, all messages of that batch run one by one.
///
/// The inner map has the failures that could not be recorded. Its key is `Session::inbox`, because one consumer may get
/// connections to several inboxes.
#[derive(Default)]
pub(super) struct Losses(Mutex<HashMap<Key, HashMap<String, HandlerError>>>);

impl Losses {
    pub(super) fn has_any<'d>(
        &self,
        policy: &Policy,
        batch: impl IntoIterator<Item = &'d Delivery<'d, 'd>>,
    ) -> bool {
        let (all, mut batch) = (lock(&self.0), batch.into_iter());
        !all.is_empty() && batch.any(|it| !it.is_leased && all.contains_key(&it.key(&policy.name)))
    }

    /// Removes and returns the failure of a message that is still to be recorded in this inbox.
    pub(super) fn take(&self, key: &Key, inbox: &str) -> Option<HandlerError> {
        let mut all = lock(&self.0);
        let failures = all.get_mut(key)?;
        let failure = failures.remove(inbox);
        if failures.is_empty() {
            all.remove(key);
        }
        failure
    }

    /// Remembers a message, and its failure unless an earlier one is still to be recorded. A polled message is not
    /// remembered here, because `Leases` gives it back instead.
    pub(super) fn add(
        &self,
        policy: &Policy,
        delivery: &Delivery<'_, '_>,
        inbox: &str,
        failure: Option<HandlerError>,
    ) {
        if delivery.is_leased {
            return;
        }
        let mut all = lock(&self.0);
        // Entries pile up if the broker redelivers their messages to other processes. Forgetting is safe: if such a
        // message does come back here, its handler only runs once more before the failure is recorded.
        if all.len() >= CAPACITY {
            all.clear();
        }
        let failures = all.entry(delivery.key(&policy.name)).or_default();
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

/// Closes a pool's connection if an error shows that it no longer answers, leads to a demoted primary, or has an
/// outdated library. Otherwise the pool would hand it out again.
pub(super) async fn close_if_useless<C: Connection<P>, P>(
    connection: &mut C,
    error: Option<&Error>,
) {
    let Some(error) = error.filter(|_| C::is_pooled(connection)) else {
        return;
    };
    let connection = connection.driver();
    if error.is_silent() {
        connection.close();
    } else if error.needs_new_session() {
        end_own_session(connection).await;
    }
}

/// Returns a copy of the failure in this error, if only a new connection can record it.
pub(super) fn unrecorded(error: &Error) -> Option<HandlerError> {
    let Failure { kind, text, .. } = error.needs_new_connection().then(|| Failure::of(error))?;
    match kind {
        Kind::Ordinary => Some(text.into()),
        Kind::Permanent => Some(Verdict::permanent(text.into()).into()),
        Kind::Postponed(delay) => Some(Verdict::postponed(delay).into()),
        Kind::Blameless => None,
    }
}
