//! Shares a pool among the tasks and workers of its consumers, and keeps one connection free (W42). Without that
//! connection, handlers that also use the pool would all wait for each other.

use std::sync::{
    Arc, Mutex, OnceLock,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::turns::Progress;

tokio::task_local! {
    /// The pools of which this task, or one that waits for it, holds a permit.
    static HELD: Vec<Arc<Permits>>;
}

/// A fair semaphore. It has no limit until a consumer sets `concurrency`, so other programs keep all their workers.
#[derive(Debug, Default)]
pub(crate) struct Permits {
    all: Limit,
    /// Workers pass this first. It has one permit less, so that their long handlers cannot stop the broker's loop.
    of_workers: Limit,
    /// Whether a holder of these permits has ever asked for those of another pool.
    calls_other_pools: AtomicBool,
    pub(super) progress: Mutex<Progress>,
}

/// The right to hold one of the pool's connections.
#[derive(Debug, Default)]
pub(crate) struct Permit(Vec<OwnedSemaphorePermit>);

impl Permits {
    /// Returns how many permits a pool of this size has.
    pub(crate) fn count(connections: usize) -> usize {
        connections.clamp(2, Semaphore::MAX_PERMITS) - 1
    }

    pub(crate) fn limit(&self, connections: usize) {
        let count = Self::count(connections);
        self.of_workers.set((count - 1).max(1));
        self.all.set(count);
    }

    /// Never overtakes a caller of [`acquire`](Self::acquire).
    pub(super) fn try_acquire(&self) -> Option<Permit> {
        self.all.try_add_to(Permit::default())
    }

    /// Has no limit, which [`Turns`](super::turns::Turns) adds.
    pub(super) async fn acquire(&self) -> Permit {
        self.all.add_to(Permit::default()).await
    }

    pub(crate) fn try_acquire_for_worker(&self) -> Option<Permit> {
        self.all
            .try_add_to(self.of_workers.try_add_to(Permit::default())?)
    }

    pub(crate) async fn acquire_for_worker(&self) -> Permit {
        self.all
            .add_to(self.of_workers.add_to(Permit::default()).await)
            .await
    }

    /// Marks a task that holds one of these permits while its handlers run.
    pub(crate) fn mark_holder<F: Future>(
        self: &Arc<Self>,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let mut held = HELD.try_with(Vec::clone).unwrap_or_default();
        held.push(Arc::clone(self));
        HELD.scope(held, task)
    }

    /// Returns whether the pool has a limit, and the caller may wait for a permit.
    /// A handler could deadlock if it waited for its own pool, or for a pool whose handlers call other pools too.
    pub(crate) fn admit_caller(self: &Arc<Self>) -> bool {
        let admit_handler = |held: &Vec<Arc<Self>>| {
            if held.iter().any(|it| Arc::ptr_eq(it, self)) {
                return false;
            }
            // Each writes before it reads, so at least one of two pools that call each other notices.
            for permits in held {
                permits.calls_other_pools.store(true, SeqCst);
            }
            !self.calls_other_pools.load(SeqCst)
        };
        self.all.0.get().is_some() && HELD.try_with(admit_handler).unwrap_or(true)
    }
}

/// A semaphore that lets everybody pass until it is set.
#[derive(Debug, Default)]
struct Limit(OnceLock<Arc<Semaphore>>);

impl Limit {
    fn set(&self, count: usize) {
        self.0.get_or_init(|| Semaphore::new(count).into());
    }

    fn try_add_to(&self, mut permit: Permit) -> Option<Permit> {
        if let Some(semaphore) = self.0.get() {
            permit
                .0
                .push(Arc::clone(semaphore).try_acquire_owned().ok()?);
        }
        Some(permit)
    }

    async fn add_to(&self, mut permit: Permit) -> Permit {
        if let Some(semaphore) = self.0.get() {
            // Only a closed semaphore refuses, and nothing closes this one.
            permit.0.extend(Arc::clone(semaphore).acquire_owned().await);
        }
        permit
    }
}
