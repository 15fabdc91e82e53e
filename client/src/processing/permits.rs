//! Shares a pool among the tasks and workers of its consumers, and keeps one connection free (W42). Without that
//! connection, handlers that also use the pool would all wait for each other.

use std::sync::{Arc, OnceLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

tokio::task_local! {
    static IS_HOLDER: ();
}

/// A fair semaphore. It has no limit until a consumer sets `concurrency`, so other programs keep all their workers.
#[derive(Debug, Default)]
pub(crate) struct Permits(OnceLock<Arc<Semaphore>>);

/// The right to hold one of the pool's connections.
pub(crate) struct Permit {
    _held: Option<OwnedSemaphorePermit>,
}

impl Permits {
    /// Returns how many permits a pool of this size has.
    pub(crate) fn count(connections: usize) -> usize {
        connections.clamp(2, Semaphore::MAX_PERMITS) - 1
    }

    pub(crate) fn limit(&self, connections: usize) {
        self.0
            .get_or_init(|| Semaphore::new(Self::count(connections)).into());
    }

    /// Never overtakes a caller of [`acquire`](Self::acquire).
    pub(crate) fn try_acquire(&self) -> Option<Permit> {
        let _held = match self.0.get() {
            Some(semaphore) => Some(Arc::clone(semaphore).try_acquire_owned().ok()?),
            None => None,
        };
        Some(Permit { _held })
    }

    pub(crate) async fn acquire(&self) -> Permit {
        let _held = match self.0.get() {
            // Only a closed semaphore refuses, and nothing closes this one.
            Some(semaphore) => Arc::clone(semaphore).acquire_owned().await.ok(),
            None => None,
        };
        Permit { _held }
    }
}

/// Marks a task that holds a permit while its handlers run.
pub(crate) fn as_holder<F: Future>(task: F) -> impl Future<Output = F::Output> {
    IS_HOLDER.scope((), task)
}

/// Returns whether the caller is the handler of such a task. Waiting for a second permit could then deadlock.
pub(crate) fn is_holder() -> bool {
    IS_HOLDER.try_with(|()| ()).is_ok()
}
