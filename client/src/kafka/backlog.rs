//! The records that the loop has passed to the dispatcher. This tells [`Offsets`] of the finished ones, and stops the
//! loop at the bounds (K1).

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{task::yield_now, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{
    advice::warn_of_repeat,
    bounds::{Held, Progress},
    offsets::{Offsets, Ticket},
};
use crate::{
    processing::{policy::Policy, pool::Pool},
    scheduler::{
        dispatcher::{Dispatcher, Finished},
        runner::Runner,
    },
};

pub(super) struct Backlog<P: Pool> {
    pub(super) dispatcher: Arc<Dispatcher<P, Ticket>>,
    /// Never call the dispatcher while you hold this lock.
    offsets: Arc<Mutex<Offsets>>,
    progress: Arc<Mutex<Progress>>,
}

impl<P: Pool> Backlog<P> {
    pub(super) fn new(
        runner: &Runner<P>,
        offsets: &Arc<Mutex<Offsets>>,
        halt: &CancellationToken,
    ) -> Self {
        let progress = Arc::<Mutex<Progress>>::default();
        let report = {
            let (offsets, progress) = (Arc::clone(offsets), Arc::clone(&progress));
            move |finished: Finished<Ticket>| {
                offsets.lock().finish(finished.tickets);
                if !finished.is_newest {
                    progress.lock().note(Instant::now());
                }
            }
        };
        Self {
            dispatcher: Dispatcher::new(runner, halt, warn_of_repeat, report),
            offsets: Arc::clone(offsets),
            progress,
        }
    }

    /// Waits until the loop may read on. Returns `false` if it may read only one record, at a bound.
    pub(super) async fn wait_for_room(&self) -> bool {
        // The loop shares its task with the dispatcher, and while it catches up, it never waits for the broker.
        yield_now().await;
        let start = Instant::now();
        while self.bound().is_some() {
            if self.progress.lock().may_read_one(start, Instant::now()) {
                return false;
            }
            self.dispatcher.wait_for_change().await;
        }
        true
    }

    pub(super) fn warn_if_stalled(&self, policy: &Policy) {
        let (bound, now) = (self.bound(), Instant::now());
        let mut progress = self.progress.lock();
        if progress.is_newly_stalled(bound.is_some(), now, policy.lease) {
            drop(progress);
            let name_of = |ticket: &Ticket| self.offsets.lock().name_of(ticket);
            warn!(
                consumer = policy.name,
                bound,
                oldest_record = self.dispatcher.with_oldest(name_of),
                "reading has stopped at a bound, and no message has finished for a lease"
            );
        }
    }

    fn bound(&self) -> Option<&'static str> {
        let (unfinished, bytes) = self.dispatcher.unfinished();
        let held = Held {
            unfinished,
            bytes,
            unacknowledged: self.offsets.lock().count_unacknowledged(),
        };
        held.bound()
    }
}
