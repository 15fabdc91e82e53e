//! Limits how long `process` and `process_batch` wait for a permit (W42).
//!
//! A call waits as long as the calls with a permit succeed, because its turn is then coming. After 10 seconds without
//! a success, the pool has *stalled*, and the first of these rows applies:
//!
//! | if | the call |
//! |---|---|
//! | Its consumer has no permit, so the handlers may be waiting for this very call. | goes on without one |
//! | A call with a permit has met an outage meanwhile. | fails too |
//! | The stall has lasted for the longest lease among it and the running calls. | fails |
//!
//! Only one call at a time goes on without a permit, and it counts as a holder: the pool has only one free connection.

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

#[derive(Debug, Clone, PartialEq)]
struct Caller {
    consumer: Arc<str>,
    lease: Duration,
}

/// What the calls of one pool are doing.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// One for each turn.
    running: Vec<Caller>,
    /// Whether a call goes on without a permit.
    has_skipper: bool,
    /// The first permit that another call has given back since. It stays unused until that call ends.
    withheld: Option<Permit>,
    succeeded_at: Option<Instant>,
    outage_at: Option<Instant>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the call has got no turn on the pool, because no call succeeds: \
     the database is down, or a lock or slow handlers hold them up"
)]
struct Stalled;

/// The turns of one call.
pub(crate) struct Turns {
    permits: Arc<Permits>,
    caller: Caller,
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
            caller: Caller {
                consumer: policy.name.as_str().into(),
                lease: policy.lease,
            },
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
            let (consumer, running) = (&*self.caller.consumer, &progress.running);
            let lease = running
                .iter()
                .map(|it| it.lease)
                .fold(self.caller.lease, Duration::max);
            if self.may_skip
                && !progress.has_skipper
                && running.iter().all(|it| *it.consumer != *consumer)
            {
                let turn = self.begin(&mut progress, None);
                drop(progress);
                warn!(
                    consumer,
                    "a call goes on without its turn on the pool, because none has succeeded for 10 seconds: \
                     if handlers wait for it in another task, let them call it directly"
                );
                return Ok(turn);
            }
            if progress.outage_at > Some(start) || stall >= lease {
                return Err(Error::database(Stalled));
            }
            wait = LOOK;
        }
    }

    fn progress(&self) -> &Mutex<Progress> {
        &self.permits.progress
    }

    fn begin(&self, progress: &mut Progress, permit: Option<Permit>) -> Turn<'_> {
        progress.running.push(self.caller.clone());
        progress.has_skipper |= permit.is_none();
        Turn {
            turns: self,
            permit,
        }
    }
}

impl Turn<'_> {
    /// Notes how a transaction has ended. One without a permit says nothing about the queue.
    pub(crate) fn note(&self, error: Option<&Error>) {
        let mut progress = lock(self.turns.progress());
        match error {
            _ if self.permit.is_none() => {}
            None => progress.succeeded_at = Some(Instant::now()),
            Some(error) if error.is_outage() => progress.outage_at = Some(Instant::now()),
            Some(_) => {}
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut progress = lock(self.turns.progress());
        if let Some(place) = progress
            .running
            .iter()
            .position(|it| *it == self.turns.caller)
        {
            progress.running.swap_remove(place);
        }
        if self.permit.is_none() {
            (progress.has_skipper, progress.withheld) = (false, None);
        } else if progress.has_skipper && progress.withheld.is_none() {
            progress.withheld = self.permit.take();
        }
    }
}
