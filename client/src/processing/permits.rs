//! Shares a pool among the calls and workers of its consumers, and keeps one connection free (W42). Without that
//! connection, handlers that also use the pool would all wait for each other.
//!
//! Each transaction needs a *permit*. A call of `process` or `process_batch` waits for its permit in a fair queue, and
//! never fails because that takes long: the holders may only be slow. The wait ends early in two cases:
//!
//! | no call has succeeded for | and | the waiting call |
//! |---|---|---|
//! | 10 seconds plus the holders' longest lease | no call of its own consumer holds a permit | goes on without one |
//! | 10 seconds | a holder has met an outage meanwhile | fails too |
//!
//! In the first case, the holders' handlers may be waiting for this very call, which would be a deadlock. Only one call
//! at a time goes on without a permit, because the pool has only one free connection. In the second case, the database
//! is unavailable, and each waiting call would otherwise wait for the timeouts of all calls before it.

use std::{
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{self, Instant},
};
use tracing::warn;

use super::policy::Policy;
use crate::inbox::{deadline::DEADLINE, error::Error};

/// Once no call has succeeded for 10 seconds, a waiting call checks this often whether it should stop waiting.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// The pools of which this task holds a permit. A task that `process_batch` spawns inherits its caller's list,
    /// because the caller waits for it.
    static HELD: Vec<Arc<Permits>>;
}

/// The permits of one pool, as a fair semaphore. It has no limit until a consumer sets `concurrency`, so a program
/// without that option can use every connection of its pool.
#[derive(Debug, Default)]
pub(crate) struct Permits {
    all: Limit,
    /// A worker needs a permit of this semaphore before it asks `all`. This one has one permit less, so that workers
    /// with slow handlers cannot take all permits and stop the broker's loop.
    of_workers: Limit,
    /// Whether a holder of these permits has ever asked for those of another pool.
    calls_other_pools: AtomicBool,
    usage: Mutex<Usage>,
}

/// The right to hold one of the pool's connections.
#[derive(Debug, Default)]
pub(crate) struct Permit(Vec<OwnedSemaphorePermit>);

/// Who holds the permits of a pool, and how their transactions have ended.
#[derive(Debug, Default)]
struct Usage {
    /// One entry for each permit in use, and one for the call that goes on without a permit, if there is such a call.
    holders: Vec<Holder>,
    has_call_without_permit: bool,
    /// The first permit that was released while a call runs without a permit. That call uses the pool's free
    /// connection, so this permit stays unused until the call ends, and a connection is free again.
    withheld: Option<Permit>,
    succeeded_at: Option<Instant>,
    outage_at: Option<Instant>,
}

#[derive(Debug, Clone, PartialEq)]
struct Holder {
    /// The consumer of a call, or `None` for a worker.
    consumer: Option<Arc<str>>,
    lease: Duration,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the call has got no permit for the pool, because the calls that hold them have met an outage of the database"
)]
struct BehindOutage;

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

    /// Returns a permit if one is free now. It never overtakes anybody who waits for one.
    pub(crate) fn try_acquire_for_worker(&self) -> Option<Permit> {
        self.all
            .try_add_to(self.of_workers.try_add_to(Permit::default())?)
    }

    async fn acquire_for_worker(&self) -> Permit {
        self.all
            .add_to(self.of_workers.add_to(Permit::default()).await)
            .await
    }

    /// Counts a worker as a holder, so that waiting calls allow for its lease.
    pub(crate) fn use_for_worker(&self, permit: Permit, lease: Duration) -> PermitInUse<'_> {
        let holder = Holder {
            consumer: None,
            lease,
        };
        self.register(&mut self.usage.lock(), holder, Some(permit))
    }

    fn register(
        &self,
        usage: &mut Usage,
        holder: Holder,
        permit: Option<Permit>,
    ) -> PermitInUse<'_> {
        usage.holders.push(holder.clone());
        usage.has_call_without_permit |= permit.is_none();
        PermitInUse {
            permits: self,
            holder,
            permit,
        }
    }

    /// Adds this pool to `HELD` while the task runs, so that `admit_caller` recognizes calls from the task's handlers.
    pub(crate) fn mark_holder<F: Future>(
        self: &Arc<Self>,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let mut held = HELD.try_with(Vec::clone).unwrap_or_default();
        held.push(Arc::clone(self));
        HELD.scope(held, task)
    }

    /// Returns whether the caller must get a permit. It goes on without one if the pool has no limit, or if waiting
    /// could deadlock. That is so for a handler that already holds a permit of this pool. It is also so for a handler
    /// of another pool, if this pool's handlers call other pools too.
    pub(crate) fn admit_caller(self: &Arc<Self>) -> bool {
        let admit_handler = |held: &Vec<Arc<Self>>| {
            if held.iter().any(|it| Arc::ptr_eq(it, self)) {
                return false;
            }
            // Set the flag of the caller's pools before reading this pool's. If the handlers of two pools call each
            // other at the same moment, at least one of them then sees the other's flag.
            for permits in held {
                permits.calls_other_pools.store(true, SeqCst);
            }
            !self.calls_other_pools.load(SeqCst)
        };
        self.all.0.get().is_some() && HELD.try_with(admit_handler).unwrap_or(true)
    }
}

/// One call of `process` or `process_batch`, which needs a permit for each of its transactions.
pub(crate) struct Caller {
    permits: Arc<Permits>,
    holder: Holder,
    may_go_without: bool,
    since: Instant,
}

impl Caller {
    pub(crate) fn new(permits: &Arc<Permits>, policy: &Policy) -> Self {
        Self {
            permits: Arc::clone(permits),
            holder: Holder {
                consumer: Some(policy.name.as_str().into()),
                lease: policy.lease,
            },
            may_go_without: true,
            since: Instant::now(),
        }
    }

    /// Creates a caller that runs tasks of its own, such as a `process_batch` with `concurrency`. It never goes on
    /// without a permit, because it is usually a broker's loop, for which no handler waits.
    pub(crate) fn with_tasks(permits: &Arc<Permits>, policy: &Policy) -> Self {
        Self {
            may_go_without: false,
            ..Self::new(permits, policy)
        }
    }

    /// Returns a permit if one is free now. It never overtakes anybody who waits for one.
    pub(crate) fn try_acquire(&self) -> Option<PermitInUse<'_>> {
        let permit = self.permits.all.try_add_to(Permit::default())?;
        Some(self.register(&mut self.permits.usage.lock(), Some(permit)))
    }

    /// Waits as the table at the top of this file says.
    pub(crate) async fn acquire(&self) -> Result<PermitInUse<'_>, Error> {
        if let Some(permit) = self.try_acquire() {
            return Ok(permit);
        }
        let mut acquiring = pin!(self.permits.all.add_to(Permit::default()));
        let mut wait = Duration::ZERO;
        loop {
            let permit = time::timeout(wait, &mut acquiring).await.ok();
            let mut usage = self.permits.usage.lock();
            if permit.is_some() {
                return Ok(self.register(&mut usage, permit));
            }
            let quiet_since = self.since.max(usage.succeeded_at.unwrap_or(self.since));
            let Some(overdue) = quiet_since.elapsed().checked_sub(DEADLINE) else {
                wait = DEADLINE.saturating_sub(quiet_since.elapsed());
                continue;
            };
            if self.goes_without(&usage, overdue) {
                let in_use = self.register(&mut usage, None);
                drop(usage);
                warn!(
                    consumer = self.holder.consumer.as_deref(),
                    "a call goes on without a permit for the pool, because no call has succeeded for the lease plus \
                     10 seconds: if handlers wait for it in another task, let them call it directly"
                );
                return Ok(in_use);
            }
            if usage.outage_at > Some(quiet_since) {
                return Err(Error::database(BehindOutage));
            }
            wait = CHECK_INTERVAL;
        }
    }

    /// Returns whether this call should stop waiting and go on without a permit. `overdue` is the time without a
    /// success, beyond the first 10 seconds.
    ///
    /// It never does if a call of its own consumer holds a permit. It is then most likely one of many equal calls, for
    /// which no handler waits, and would take the free connection from handlers that are only slow.
    fn goes_without(&self, usage: &Usage, overdue: Duration) -> bool {
        let may_wait_for_us =
            |it: &Holder| it.consumer != self.holder.consumer && overdue >= it.lease;
        self.may_go_without
            && !usage.has_call_without_permit
            && usage.holders.iter().all(may_wait_for_us)
    }

    fn register(&self, usage: &mut Usage, permit: Option<Permit>) -> PermitInUse<'_> {
        self.permits.register(usage, self.holder.clone(), permit)
    }
}

/// Counts a call or a worker as a holder, and gives its permit back when it is dropped.
pub(crate) struct PermitInUse<'p> {
    permits: &'p Permits,
    holder: Holder,
    /// `None` for the call that goes on without one.
    permit: Option<Permit>,
}

impl PermitInUse<'_> {
    /// Notes whether a call's transaction has succeeded or met an outage, which the waiting calls look at. The call
    /// without a permit is ignored, because its result does not show whether the queue moves.
    pub(crate) fn note(&self, error: Option<&Error>) {
        let mut usage = self.permits.usage.lock();
        match error {
            _ if self.permit.is_none() => {}
            None => usage.succeeded_at = Some(Instant::now()),
            Some(error) if error.is_outage() => usage.outage_at = Some(Instant::now()),
            Some(_) => {}
        }
    }
}

impl Drop for PermitInUse<'_> {
    fn drop(&mut self) {
        let mut usage = self.permits.usage.lock();
        if let Some(place) = usage.holders.iter().position(|it| *it == self.holder) {
            usage.holders.swap_remove(place);
        }
        if self.permit.is_none() {
            (usage.has_call_without_permit, usage.withheld) = (false, None);
        } else if usage.has_call_without_permit && usage.withheld.is_none() {
            usage.withheld = self.permit.take();
        }
    }
}

/// The permits that a poll has taken for idle workers, so that no lease runs while a worker waits for the pool.
#[derive(Default)]
pub(crate) struct Reserve {
    permits: Mutex<Vec<Permit>>,
    filled: Notify,
}

impl Reserve {
    pub(crate) fn fill(&self, permits: Vec<Permit>) {
        *self.permits.lock() = permits;
        self.filled.notify_waiters();
    }

    /// Releases the permits beyond this number.
    pub(crate) fn keep(&self, count: usize) {
        self.permits.lock().truncate(count);
    }

    /// Returns a reserved permit, or else a free one of the pool.
    pub(crate) fn try_acquire(&self, pool: &Permits) -> Option<Permit> {
        self.permits
            .lock()
            .pop()
            .or_else(|| pool.try_acquire_for_worker())
    }

    /// Waits for a reserved permit or for one of the pool, whichever comes first.
    pub(crate) async fn acquire(&self, pool: &Permits) -> Permit {
        let mut of_pool = pin!(pool.acquire_for_worker());
        loop {
            let filled = pin!(self.filled.notified());
            if let Some(permit) = self.permits.lock().pop() {
                return permit;
            }
            if let Either::Left((permit, _)) = select(&mut of_pool, filled).await {
                return permit;
            }
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_allows_for_the_lease_of_a_worker_of_any_consumer() {
        let (permits, lease) = (Arc::<Permits>::default(), Duration::from_secs(300));
        permits.limit(2);
        let permit = permits.try_acquire_for_worker().expect("a permit");
        let _worker = permits.use_for_worker(permit, lease);
        let caller = Caller::new(&permits, &Policy::new("orders".into(), "inbox".into()));
        assert!(caller.try_acquire().is_none());
        assert!(!caller.goes_without(&permits.usage.lock(), lease / 2));
        assert!(caller.goes_without(&permits.usage.lock(), lease));
    }
}
