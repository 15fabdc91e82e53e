//! Limits how long `process` and `process_batch` wait for a permit (W42).
//!
//! A call waits as long as the calls with a permit succeed, because its turn is then coming. Otherwise the pool has
//! *stalled*: the database does not answer, or each handler waits for a task that is itself in this queue. The call then
//! goes on without a permit, so that it gets the free connection or the pool's own timeout.

use std::{
    mem,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::{self, Instant};
use tracing::warn;

use super::permits::{Permit, Permits};
use crate::{deadline::DEADLINE, lock::lock};

/// How the calls with a permit of one pool have ended.
#[derive(Debug, Default)]
pub(crate) struct Progress(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    succeeded_at: Option<Instant>,
    is_failing: bool,
    has_warned: bool,
}

/// The turns of one call.
pub(crate) struct Turns {
    permits: Arc<Permits>,
    since: Instant,
    /// How much longer it waits unless calls fail, because their handlers may only be slow.
    grace: Duration,
}

impl Turns {
    pub(crate) fn new(permits: &Arc<Permits>, grace: Duration) -> Self {
        Self {
            permits: Arc::clone(permits),
            since: Instant::now(),
            grace,
        }
    }

    pub(crate) fn try_take(&self) -> Option<Permit> {
        self.permits.try_acquire()
    }

    /// Returns `None` if the pool has stalled.
    pub(crate) async fn take(&self) -> Option<Permit> {
        let mut acquiring = pin!(self.permits.acquire());
        loop {
            // A failure can end the grace meanwhile.
            let wait = self.time_left().min(DEADLINE);
            let permit = time::timeout(wait, &mut acquiring).await.ok();
            if permit.is_some() || wait.is_zero() {
                return permit;
            }
        }
    }

    /// Returns an empty permit, with which a call goes on after a stall.
    pub(crate) fn go_without(&self, consumer: &str) -> Permit {
        if !mem::replace(&mut lock(&self.permits.progress.0).has_warned, true) {
            warn!(
                consumer,
                "calls stop waiting for their turn on the pool, because none has succeeded for 10 seconds: \
                 the database may be down, or the handlers may be waiting for such a call"
            );
        }
        Permit::default()
    }

    /// Notes how a transaction has ended. A success without a permit does not move the queue, and so does not count.
    pub(crate) fn note(&self, permit: &Permit, has_succeeded: bool) {
        if permit.is_empty() {
            return;
        }
        let mut state = lock(&self.permits.progress.0);
        state.is_failing = !has_succeeded;
        if has_succeeded {
            (state.succeeded_at, state.has_warned) = (Some(Instant::now()), false);
        }
    }

    fn time_left(&self) -> Duration {
        let state = lock(&self.permits.progress.0);
        let limit = match state.is_failing {
            true => DEADLINE,
            false => DEADLINE.saturating_add(self.grace),
        };
        let start = self.since.max(state.succeeded_at.unwrap_or(self.since));
        limit.saturating_sub(start.elapsed())
    }
}
