//! Limits how long `process` and `process_batch` wait for a permit (W42).
//!
//! A call waits as long as the calls with a permit succeed, because its turn is then coming. After 10 seconds without
//! a success, the pool has *stalled*, and the first of these rows applies:
//!
//! | if | the call |
//! |---|---|
//! | Its consumer has no permit. The handlers of the others may be waiting for this very call. | goes on without one |
//! | A call has met an outage meanwhile. | fails too |
//! | The stall has lasted for another lease. | fails |
//!
//! Only one call of a consumer thus goes on. A crowd would take the free connection from handlers that are only slow.

use std::{
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::{self, Instant};
use tracing::warn;

use super::{
    permits::{Permit, Permits},
    policy::Policy,
};
use crate::{deadline::DEADLINE, error::Error, lock::lock};

/// How often a call looks at a stalled pool.
const LOOK: Duration = Duration::from_secs(1);

/// What the calls of one pool are doing.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The consumer of each turn.
    running: Vec<Arc<str>>,
    succeeded_at: Option<Instant>,
    outage_at: Option<Instant>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the call has got no turn on the pool, because no call succeeds: \
     the database is down, or handlers have outlived their lease"
)]
struct Stalled;

/// The turns of one call.
pub(crate) struct Turns {
    permits: Arc<Permits>,
    consumer: Arc<str>,
    lease: Duration,
    may_skip: bool,
    since: Instant,
}

/// The right to run one transaction.
pub(crate) struct Turn<'t> {
    turns: &'t Turns,
    permit: Option<Permit>,
}

impl Turns {
    /// Tasks may not skip the queue: they come from a broker's loop, which repeats a failed call.
    pub(crate) fn new(permits: &Arc<Permits>, policy: &Policy, may_skip: bool) -> Self {
        Self {
            permits: Arc::clone(permits),
            consumer: policy.name.as_str().into(),
            lease: policy.lease,
            may_skip,
            since: Instant::now(),
        }
    }

    pub(crate) fn try_take(&self) -> Option<Turn<'_>> {
        let permit = self.permits.try_acquire()?;
        Some(self.begin(&mut lock(self.progress()), Some(permit)))
    }

    pub(crate) async fn take(&self) -> Result<Turn<'_>, Error> {
        if let Some(turn) = self.try_take() {
            return Ok(turn);
        }
        let (mut acquiring, mut wait) = (pin!(self.permits.acquire()), Duration::ZERO);
        loop {
            let permit = time::timeout(wait, &mut acquiring).await.ok();
            let mut progress = lock(self.progress());
            if permit.is_some() {
                return Ok(self.begin(&mut progress, permit));
            }
            let start = self.since.max(progress.succeeded_at.unwrap_or(self.since));
            let Some(stall) = start.elapsed().checked_sub(DEADLINE) else {
                wait = DEADLINE.saturating_sub(start.elapsed());
                continue;
            };
            if self.may_skip && !progress.running.contains(&self.consumer) {
                let turn = self.begin(&mut progress, None);
                drop(progress);
                warn!(
                    consumer = &*self.consumer,
                    "a call goes on without its turn on the pool, because none has succeeded for 10 seconds: \
                     if handlers wait for it in another task, let them call it directly"
                );
                return Ok(turn);
            }
            if progress.outage_at > Some(start) || stall >= self.lease {
                return Err(Error::database(Stalled));
            }
            wait = LOOK;
        }
    }

    fn progress(&self) -> &Mutex<Progress> {
        &self.permits.progress
    }

    fn begin(&self, progress: &mut Progress, permit: Option<Permit>) -> Turn<'_> {
        progress.running.push(Arc::clone(&self.consumer));
        Turn {
            turns: self,
            permit,
        }
    }
}

impl Turn<'_> {
    /// Notes how a transaction has ended. A success without a permit does not move the queue, and so does not count.
    pub(crate) fn note(&self, error: Option<&Error>) {
        let mut progress = lock(self.turns.progress());
        match error {
            Some(error) if error.is_outage() => progress.outage_at = Some(Instant::now()),
            None if self.permit.is_some() => progress.succeeded_at = Some(Instant::now()),
            _ => {}
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let running = &mut lock(self.turns.progress()).running;
        if let Some(place) = running.iter().position(|it| *it == self.turns.consumer) {
            running.swap_remove(place);
        }
    }
}
