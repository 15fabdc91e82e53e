//! The permits that a poll has taken for idle workers, so that no lease runs while a worker waits for the pool.

use std::{pin::pin, sync::Mutex};

use futures_util::future::{Either, select};
use tokio::sync::Notify;

use crate::{
    lock::lock,
    processing::permits::{Permit, Permits},
};

#[derive(Default)]
pub(super) struct Reserve {
    permits: Mutex<Vec<Permit>>,
    filled: Notify,
}

impl Reserve {
    pub(super) fn fill(&self, permits: Vec<Permit>) {
        *lock(&self.permits) = permits;
        self.filled.notify_waiters();
    }

    /// Releases the permits beyond this number.
    pub(super) fn keep(&self, count: usize) {
        lock(&self.permits).truncate(count);
    }

    /// Returns a reserved permit, or else a free one of the pool.
    pub(super) fn try_acquire(&self, pool: &Permits) -> Option<Permit> {
        lock(&self.permits)
            .pop()
            .or_else(|| pool.try_acquire_for_worker())
    }

    /// Waits for a reserved permit or for one of the pool, whichever comes first.
    pub(super) async fn acquire(&self, pool: &Permits) -> Permit {
        let mut of_pool = pin!(pool.acquire_for_worker());
        loop {
            let filled = pin!(self.filled.notified());
            if let Some(permit) = lock(&self.permits).pop() {
                return permit;
            }
            if let Either::Left((permit, _)) = select(&mut of_pool, filled).await {
                return permit;
            }
        }
    }
}
