//! Keeps a message from having two handlers at once (W21).

use std::{collections::HashSet, sync::Mutex};

use crate::{
    delivery::{Delivery, Key},
    error::HandlerError,
    lock::lock,
};

/// The messages whose handlers are running, each with its inbox.
///
/// A handler can outlive its session, and the inbox then hands its message out again. If that
/// started another handler, one message that hangs would occupy every worker.
#[derive(Debug, Default)]
pub(crate) struct Running(Mutex<HashSet<(String, Key)>>);

impl Running {
    pub(crate) fn start(
        &self,
        inbox: &str,
        consumer: &str,
        batch: &[&Delivery<'_, '_>],
    ) -> Result<Started<'_>, HandlerError> {
        let keys: Vec<_> = batch
            .iter()
            .map(|it| (inbox.to_owned(), it.key(consumer)))
            .collect();
        let mut running = lock(&self.0);
        if let Some(place) = keys.iter().position(|it| running.contains(it)) {
            let message = batch[place].message;
            return Err(message.failed("an earlier handler of this message is still running"));
        }
        running.extend(keys.iter().cloned());
        Ok(Started(self, keys))
    }
}

/// Keeps messages in [`Running`] until their handler ends or is dropped.
pub(crate) struct Started<'r>(&'r Running, Vec<(String, Key)>);

impl Drop for Started<'_> {
    fn drop(&mut self) {
        let mut running = lock(&self.0.0);
        for key in &self.1 {
            running.remove(key);
        }
    }
}
