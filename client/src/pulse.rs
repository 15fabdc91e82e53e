//! What a consumer sees of its running workers and sweeps: whether they are alive (W33), and whether
//! the broker's reader must yield to them (W31).

use std::{
    future::poll_fn,
    ops::Deref,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{self, Instant},
};

use crate::{alarm::Alarm, lock::lock};

/// How many messages the workers finish for each one that the reader stores.
const CREDITS_PER_MESSAGE: usize = 2;

/// How long the reader waits for one message, and for a whole batch. Workers that have finished
/// nothing for the first time are slow for another reason than the reader.
const WAIT_PER_MESSAGE: Duration = Duration::from_millis(100);
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// The pulses of one consumer.
#[derive(Debug, Default)]
pub(crate) struct Pulses(Mutex<Vec<Arc<Pulse>>>);

impl Pulses {
    /// `workers` is `None` for a single sweep, which ends by itself and so is no sign of life.
    pub(crate) fn start(
        &self,
        workers: Option<usize>,
        lease: Duration,
        batch_size: usize,
    ) -> Started<'_> {
        let pulse = Arc::new(Pulse {
            workers,
            lease,
            most_credits: (CREDITS_PER_MESSAGE * batch_size).max(100),
            ..Pulse::default()
        });
        lock(&self.0).push(Arc::clone(&pulse));
        Started(self, pulse)
    }

    pub(crate) fn wake(&self) {
        lock(&self.0).iter().for_each(|it| it.alarm.ring());
    }

    pub(crate) fn are_alive(&self) -> bool {
        let all = lock(&self.0);
        let mut answers = all.iter().filter_map(|it| it.is_alive()).peekable();
        answers.peek().is_some() && answers.all(|is_alive| is_alive)
    }

    /// Follows the broker's messages, of which so many were not taken. Storing a message is cheaper
    /// than processing a stored one, so a reader that never waited would outrun the workers for good.
    pub(crate) async fn after_delivery(&self, not_taken: usize) {
        lock(&self.0)
            .iter()
            .for_each(|it| it.alarm.interrupt_long_wait());
        if not_taken == 0 {
            return;
        }
        let draining = lock(&self.0).iter().find(|it| it.is_draining()).cloned();
        if let Some(pulse) = draining {
            let limit = WAIT_PER_MESSAGE.saturating_mul(not_taken.try_into().unwrap_or(u32::MAX));
            let paying = pulse.pay(CREDITS_PER_MESSAGE * not_taken);
            _ = time::timeout(limit.min(LONGEST_WAIT), paying).await;
        }
    }
}

/// Keeps a pulse in [`Pulses`] until its call ends or is dropped.
pub(crate) struct Started<'p>(&'p Pulses, Arc<Pulse>);

impl Deref for Started<'_> {
    type Target = Pulse;

    fn deref(&self) -> &Pulse {
        &self.1
    }
}

impl Drop for Started<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).retain(|it| !Arc::ptr_eq(it, &self.1));
        self.polled(false);
    }
}

/// One call of `work` or of a sweep.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    pub(crate) alarm: Alarm,
    workers: Option<usize>,
    lease: Duration,
    most_credits: usize,
    activity: Mutex<Activity>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Activity {
    /// When each running handler has started.
    handlers: Vec<Instant>,
    /// Since when the task has not yielded. A handler that blocks it holds all workers.
    running_since: Option<Instant>,
    has_poll_result: bool,
    finished_at: Option<Instant>,
    /// Finished messages for which the reader has not yet stored any.
    credits: usize,
}

impl Activity {
    fn is_busy(&self) -> bool {
        self.has_poll_result || !self.handlers.is_empty()
    }
}

impl Pulse {
    pub(crate) fn polled(&self, has_result: bool) {
        lock(&self.activity).has_poll_result = has_result;
        self.changed.notify_waiters();
    }

    pub(crate) fn finished(&self, messages: usize) {
        let mut activity = lock(&self.activity);
        activity.finished_at = Some(Instant::now());
        activity.credits = self.most_credits.min(activity.credits + messages);
        self.changed.notify_waiters();
        self.alarm.ring_soon();
    }

    pub(crate) fn handling(&self) -> Handling<'_> {
        let now = Instant::now();
        lock(&self.activity).handlers.push(now);
        Handling(self, now)
    }

    /// Runs the workers, and notes while they occupy their task.
    pub(crate) async fn watch<T>(&self, workers: impl Future<Output = T>) -> T {
        let mut workers = pin!(workers);
        let watching = poll_fn(|context| {
            lock(&self.activity).running_since = Some(Instant::now());
            let state = workers.as_mut().poll(context);
            lock(&self.activity).running_since = None;
            state
        });
        watching.await
    }

    fn is_alive(&self) -> Option<bool> {
        let activity = lock(&self.activity);
        let is_overdue = |since: &&Instant| since.elapsed() > self.lease;
        let held = activity.handlers.iter().filter(is_overdue).count();
        let is_blocked = activity.running_since.as_ref().filter(is_overdue).is_some();
        Some(held < self.workers? && !is_blocked)
    }

    fn is_draining(&self) -> bool {
        let activity = lock(&self.activity);
        let is_recent = |at: Instant| at.elapsed() < WAIT_PER_MESSAGE;
        activity.is_busy() && activity.finished_at.is_some_and(is_recent)
    }

    /// Waits until it has got so many credits, or the workers are idle.
    async fn pay(&self, mut owed: usize) {
        loop {
            let changed = self.changed.notified();
            {
                let mut activity = lock(&self.activity);
                let paid = owed.min(activity.credits);
                activity.credits -= paid;
                owed -= paid;
                if owed == 0 || !activity.is_busy() {
                    return;
                }
            }
            changed.await;
        }
    }
}

/// Counts a handler as running until it ends or is dropped.
pub(crate) struct Handling<'p>(&'p Pulse, Instant);

impl Drop for Handling<'_> {
    fn drop(&mut self) {
        let handlers = &mut lock(&self.0.activity).handlers;
        if let Some(place) = handlers.iter().position(|it| *it == self.1) {
            handlers.swap_remove(place);
        }
    }
}
