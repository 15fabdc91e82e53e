//! A task of the dispatcher. It gets a permit and a connection, takes a share, and runs one transaction. It repeats
//! that with the same connection, until no share is due.
//!
//! Whatever is not in that transaction goes back to the queue, so that it does not wait behind a slow message. Only the
//! parts of a failed list stay with their task, because a later share would mix them with other messages.

use std::{mem, panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use futures_util::FutureExt;
use tokio::time::{self, Instant};

use super::{Dispatcher, PAUSE, State};
use crate::{
    consumer::{
        Outcome, Pool,
        concurrency::{Interruption, connect_with_permit},
        queue::Number,
    },
    error::Error,
    lock::lock,
    processing::{
        connection::Slot, handler::text_of_panic, job::Job, marks::Marks, permits::Caller,
        processor::next_length,
    },
};

/// The messages that a task has taken from the queue, in order.
#[derive(Default)]
struct Share {
    numbers: Vec<Number>,
    jobs: Vec<Job<'static>>,
}

impl<R> State<R> {
    /// Gives back all but the first messages of a share.
    fn keep(&mut self, share: &mut Share, count: usize) {
        if count >= share.jobs.len() {
            return;
        }
        for (number, mut job) in share.numbers.drain(count..).zip(share.jobs.drain(count..)) {
            job.marks = Marks::default();
            self.queue.give_back(number, job);
        }
    }
}

impl<P: Pool, R: Send + 'static> Dispatcher<P, R> {
    pub(super) async fn run_task(self: Arc<Self>) {
        // The share outlives the work, so that no error or panic, such as one in a hook of the pool, can lose it.
        let mut share = Share::default();
        let result = AssertUnwindSafe(self.work(&mut share)).catch_unwind().await;
        let result = result.unwrap_or_else(|panic| {
            Err(Interruption::Failed(Error::database(text_of_panic(
                &*panic,
            ))))
        });
        match result {
            Ok(()) => {}
            Err(Interruption::Failed(error)) => self.pause_after_failure(&mut share, &error).await,
            Err(Interruption::NoConnection(error)) => {
                self.pause_after_refusal(&mut share, &error).await;
            }
        }
        self.change(|state| {
            state.keep(&mut share, 0);
            state.tasks -= 1;
            state.coming = state.coming.saturating_sub(1);
        });
    }

    async fn work(&self, share: &mut Share) -> Result<(), Interruption> {
        let consumer = &self.consumer;
        let caller = Caller::with_tasks(&consumer.shared.permits, &consumer.policy);
        let connect = || consumer.connect();
        let mut processor = consumer.processor(&connect);
        loop {
            // The connection comes before the share, so that a slow login or a full server holds up no message.
            let connecting = connect_with_permit(&caller, &mut processor.slot);
            let Some(permit) = self.stop.run_until_cancelled(connecting).await else {
                return Ok(());
            };
            let permit = permit.map_err(Interruption::NoConnection)?;
            if share.jobs.is_empty() && !self.take(share) {
                return Ok(());
            }

            let (start, mut has_begun) = (Instant::now(), false);
            let after_one_transaction = |_: &[Outcome]| mem::replace(&mut has_begun, true);
            let processing = processor.process_all(&mut share.jobs, after_one_transaction);
            let outcomes = processing
                .await
                .inspect_err(|error| permit.note(Some(error)))
                .map_err(Interruption::Failed)?;
            self.note_speed(&outcomes, start.elapsed());
            // A batch or a list also fails without an error in an outage.
            if !outcomes.is_empty() {
                permit.note(None);
            }
            // Somebody may be waiting for the connection. Otherwise keeping it saves sqlx's two pings.
            if !consumer.pool.has_idle() {
                processor.slot.release();
            }
            drop(permit);

            self.yield_to_workers(&share.jobs, &outcomes, &mut processor.slot)
                .await;
            if !self.finish(share, outcomes.len()) {
                return Ok(());
            }
        }
    }

    /// Returns `false` if no share is due.
    fn take(&self, share: &mut Share) -> bool {
        self.change(|state| {
            if self.shares_due(state) == 0 {
                return false;
            }
            let taken = state.queue.take(self.share_size(state));
            (share.numbers, share.jobs) = taken.into_iter().unzip();
            state.taken_at = Instant::now();
            let length = next_length(&self.consumer.policy, &self.consumer.size, &share.jobs);
            state.keep(share, length);
            state.coming = state.coming.saturating_sub(1).min(self.shares_due(state));
            true
        })
    }

    fn note_speed(&self, outcomes: &[Outcome], took: Duration) {
        let policy = &self.consumer.policy;
        if let Some(timeout) = policy.timeout.filter(|_| policy.is_bulk) {
            let processed = outcomes.iter().filter(|&&it| it == Outcome::Processed);
            let fitting = processed.count() as f64 * timeout.div_duration_f64(took) / 2.0;
            lock(&self.state).fitting = fitting as usize;
        }
    }

    /// Finishes the first messages of the share. Returns whether the task has more to do.
    fn finish(&self, share: &mut Share, count: usize) -> bool {
        share.jobs.drain(..count);
        self.change(|state| {
            for number in share.numbers.drain(..count) {
                state.queue.finish(number);
                (state.is_failing, state.finished_at) = (false, Instant::now());
            }
            if share.jobs.iter().any(|it| it.marks.ends_part) {
                return true;
            }
            state.keep(share, 0);
            let goes_on = self.shares_due(state) > 0;
            state.coming += usize::from(goes_on);
            goes_on
        })
    }

    /// Lets busy workers catch up with the messages that were stored (W31). The task keeps their keys meanwhile, so the
    /// next messages of those keys wait, and others go on.
    async fn yield_to_workers<D, G>(
        &self,
        jobs: &[Job<'_>],
        outcomes: &[Outcome],
        slot: &mut Slot<'_, D, G>,
    ) {
        let not_taken = outcomes
            .iter()
            .filter(|&&it| it == Outcome::NotTaken)
            .count();
        let (activities, policy) = (&self.consumer.activities, &self.consumer.policy);
        let mut waiting = pin!(async {
            let _only_one = match not_taken {
                0 => None,
                _ => {
                    activities.ask_for_fresh_poll(policy, jobs);
                    Some(self.backpressure.lock().await)
                }
            };
            activities.after_delivery(policy, not_taken).await;
        });
        if waiting.as_mut().now_or_never().is_none() {
            slot.release();
            self.stop.run_until_cancelled(waiting).await;
        }
    }

    /// The share's first message waits here, so that another key gets the next try. If that succeeds, the error has
    /// concerned only this message, and the others go on.
    async fn pause_after_failure(&self, share: &mut Share, error: &Error) {
        self.change(|state| {
            state.is_failing = true;
            state.keep(share, 1);
        });
        self.warn_once_a_second(error);
        self.stop.run_until_cancelled(time::sleep(PAUSE)).await;
    }

    /// A refusal is worth a warning only if no other task is at work, or has just finished a message.
    async fn pause_after_refusal(&self, share: &mut Share, error: &Error) {
        self.change(|state| state.keep(share, 0));
        let paused = self.stop.run_until_cancelled(time::sleep(PAUSE)).await;
        let is_stuck = |state: &State<R>| {
            let queue = &state.queue;
            queue.count_ready() > 0
                && queue.count_taken() == 0
                && state.finished_at.elapsed() >= PAUSE
        };
        if paused.is_some() && is_stuck(&lock(&self.state)) {
            self.warn_once_a_second(error);
        }
    }

    fn warn_once_a_second(&self, error: &Error) {
        let (mut state, now) = (lock(&self.state), Instant::now());
        if now >= state.next_warning_at {
            state.next_warning_at = now + PAUSE;
            drop(state);
            (self.warn)(&self.consumer.policy, error);
        }
    }

    /// Changes the state, and lets the dispatcher look at it.
    fn change<T>(&self, change: impl FnOnce(&mut State<R>) -> T) -> T {
        let result = change(&mut lock(&self.state));
        self.changed.notify_one();
        result
    }
}
