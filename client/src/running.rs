//! Keeps a message from having two handlers at once.

use std::{
    collections::HashSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::{
    delivery::{Delivery, Key},
    error::HandlerError,
};

/// The messages whose handlers are running.
///
/// A handler can outlive its session, and the inbox then hands its message out again. If that
/// started another handler, one message that hangs would occupy every worker.
#[derive(Debug, Default)]
pub(crate) struct Running(Mutex<HashSet<Key>>);

impl Running {
    fn keys(&self) -> MutexGuard<'_, HashSet<Key>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn start(&self, batch: &[&Delivery<'_, '_>]) -> Result<Started<'_>, HandlerError> {
        let keys: Vec<_> = batch.iter().map(|it| it.key()).collect();
        let mut running = self.keys();
        if let Some(place) = keys.iter().position(|it| running.contains(it)) {
            let message = batch[place].message;
            return Err(message.failed("an earlier handler of this message is still running"));
        }
        running.extend(keys.iter().cloned());
        Ok(Started(self, keys))
    }
}

/// Keeps messages in [`Running`] until their handler ends or is dropped.
pub(crate) struct Started<'r>(&'r Running, Vec<Key>);

impl Drop for Started<'_> {
    fn drop(&mut self) {
        let mut running = self.0.keys();
        for key in &self.1 {
            running.remove(key);
        }
    }
}
