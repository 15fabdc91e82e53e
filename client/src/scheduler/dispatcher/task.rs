//! A task of the dispatcher. It gets a permit and a connection, takes a share, and runs one transaction. It repeats
//! that with the same connection, until no share is due.
//!
//! Whatever is not in that transaction goes back to the queue, so that it does not wait behind a slow message. Only the
//! parts of a failed list stay with their task, because a later share would mix them with other messages.

use std::{mem, panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use futures_util::FutureExt;
use tokio::time::{self, Instant};
use tracing::warn;

use super::{Dispatcher, Finished, PAUSE, State, lacks_sequence};
use crate::{
    inbox::error::Error,
    processing::{
        connection::Slot,
        failure::Failure,
        handler::text_of_panic,
        job::{Alone, Job},
        marks::Marks,
        outcome::Outcome,
        permits::Caller,
        pool::Pool,
        processor::next_length,
        telemetry::Observation,
    },
    scheduler::{
        caution::Running,
        concurrency::{Interruption, connect_with_permit},
        queue::Number,
    },
};

/// The messages that a task has taken from the queue, in order.
#[derive(Default)]
struct Share {
    numbers: Vec<Number>,
    jobs: Vec<Job<'static>>,
    /// Its key in `State::running`.
    take: u64,
    taken_at: Option<Instant>,
    /// Whether no other share was running when this one was taken.
    began_alone: bool,
}

impl<T> State<T> {
    /// Gives back all but the first messages of a share.
    fn keep(&mut self, share: &mut Share, count: usize) {
        let count = count.min(share.jobs.len());
        for (number, mut job) in share.numbers.drain(count..).zip(share.jobs.drain(count..)) {
            job.marks = Marks::default();
            self.queue.give_back(number, job);
        }
        if count == 0 {
            self.running.remove(&share.take);
        }
    }
}

impl<P: Pool, T: Send + 'static> Dispatcher<P, T> {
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
            Err(Interruption::Failed(error)) if lacks_sequence(&error) => {
                self.state.lock().lacks_sequence = true;
                self.halt.cancel();
            }
            Err(Interruption::Failed(error)) => self.set_aside(&mut share, &error),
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
        let runner = &self.runner;
        let caller = Caller::with_tasks(&runner.shared.permits, &runner.policy);
        let connect = || runner.connect();
        let mut processor = runner.processor(&connect);
        loop {
            // The connection comes before the share, so that a slow login or a full server holds up no message.
            let connecting = connect_with_permit(&caller, &mut processor.slot);
            let Some(permit) = self.halt.run_until_cancelled(connecting).await else {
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
            let goes_back_whole = self.note_conflict(share);
            self.note_speed(share, &outcomes, start.elapsed());
            // A batch or a list also fails without an error in an outage.
            if !outcomes.is_empty() {
                permit.note(None);
            }
            // Somebody may be waiting for the connection. Otherwise keeping it saves sqlx's two pings.
            if !runner.pool.has_idle() {
                processor.slot.release();
            }
            drop(permit);

            self.yield_to_workers(&share.jobs, &outcomes, &mut processor.slot)
                .await;
            if !self.finish(share, outcomes.len(), goes_back_whole) {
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
            (state.taken_at, state.takes) = (Instant::now(), state.takes + 1);
            (share.take, share.taken_at) = (state.takes, Some(state.taken_at));
            share.began_alone = state.running.is_empty();
            let running = Running::since(state.taken_at);
            state.running.insert(share.take, running);
            let runner = &self.runner;
            let length = next_length(&runner.policy, &runner.shared, &runner.size, &share.jobs);
            state.keep(share, length);
            state.coming = state.coming.saturating_sub(1).min(self.shares_due(state));
            true
        })
    }

    fn note_speed(&self, share: &Share, outcomes: &[Outcome], took: Duration) {
        let policy = &self.runner.policy;
        if !policy.is_bulk {
            return;
        }
        let processed = outcomes.iter().filter(|&&it| it == Outcome::Processed);
        let (processed, mut state) = (processed.count(), self.state.lock());
        if let Some(timeout) = policy.timeout {
            state.fitting = (processed as f64 * timeout.div_duration_f64(took) / 2.0) as usize;
        }
        let State {
            running, caution, ..
        } = &mut *state;
        if let Some(running) = running.get_mut(&share.take) {
            caution.note_transaction(running, took, processed > 0, Instant::now());
        }
    }

    /// Returns whether a list has conflicted and goes back whole, because its parts would conflict with other lists
    /// again.
    fn note_conflict(&self, share: &mut Share) -> bool {
        let (policy, first) = (&self.runner.policy, share.jobs.first_mut());
        if !(policy.is_bulk && first.is_some_and(|it| mem::take(&mut it.has_conflicted))) {
            return false;
        }
        let mut state = self.state.lock();
        let taken_at = share.taken_at.unwrap_or_else(Instant::now);
        let was_alone = share.began_alone && share.take == state.takes;
        if was_alone || state.caution.covers(taken_at) {
            let others = state.running.iter().filter(|it| *it.0 != share.take);
            let gives_way = state.caution.must_give_way(taken_at, others.map(|it| it.1));
            if let Some(running) = state.running.get_mut(&share.take) {
                running.has_conflicted = !gives_way;
            }
            return gives_way;
        }
        let is_first = state.caution.begin(Instant::now());
        drop(state);
        if is_first {
            warn!(
                consumer = policy.name,
                advice = "let the handler lock its rows in sorted order, at READ COMMITTED",
                "lists have conflicted with each other, so fewer run at once for ten minutes"
            );
        }
        true
    }

    /// Finishes the first messages of the share. Returns whether the task has more to do.
    fn finish(&self, share: &mut Share, count: usize, goes_back_whole: bool) -> bool {
        share.jobs.drain(..count);
        let mut state = self.state.lock();
        let first = share.numbers[..count].first().copied();
        let finished = first.map(|first| {
            let may_be_cured = state.is_failing || state.probe == Some(first);
            while may_be_cured && state.queue.bring_back().is_some() {}
            (state.is_failing, state.finished_at) = (false, Instant::now());
            let numbers = share.numbers.drain(..count);
            Finished {
                is_newest: state.queue.is_newest(first),
                tickets: numbers.filter_map(|it| state.queue.finish(it)).collect(),
            }
        });
        let mut goes_on = !goes_back_whole && share.jobs.iter().any(|it| it.marks.ends_part);
        if !goes_on {
            state.keep(share, 0);
            goes_on = self.shares_due(&state) > 0;
            state.coming += usize::from(goes_on);
        }
        drop(state);
        if let Some(finished) = finished {
            (self.report)(finished);
        }
        self.changed.notify_one();
        goes_on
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
        let (activities, policy) = (&self.runner.activities, &self.runner.policy);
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
            self.halt.run_until_cancelled(waiting).await;
        }
    }

    /// Sets the share's first message aside, for which the inbox has raised. The other messages are slowed down only if
    /// the error is news, and may concern them too. An error of class 22 is about this message's values.
    fn set_aside(&self, share: &mut Share, error: &Error) {
        self.change(|state| {
            state.keep(share, 1);
            if state.queue.count_aside() == 0 {
                state.retry_at = Instant::now() + PAUSE;
            }
            let mut is_news = true;
            if let Some((number, mut job)) = share.numbers.pop().zip(share.jobs.pop()) {
                job.marks = Marks::default();
                job.runs_alone.get_or_insert(Alone::Failed);
                is_news = state.queue.set_aside(number, job);
            }
            state.is_failing |= is_news && !error.sqlstate().is_some_and(|it| it.starts_with("22"));
        });
        self.warn_once_a_second(error);
    }

    /// A refusal counts as an error only if no other task is at work, or has just finished a message.
    async fn pause_after_refusal(&self, share: &mut Share, error: &Error) {
        self.change(|state| state.keep(share, 0));
        let paused = self.halt.run_until_cancelled(time::sleep(PAUSE)).await;
        let state = self.state.lock();
        let is_stuck = state.queue.count_taken() == 0 && state.finished_at.elapsed() >= PAUSE;
        let waiting = state
            .queue
            .oldest_ready()
            .filter(|_| paused.is_some() && is_stuck);
        let attempt = waiting.map(|it| Observation::start(&self.runner.policy, &it.delivery()));
        drop(state);
        if let Some(attempt) = attempt {
            attempt.end(None, Some(&Failure::of(error)));
            self.warn_once_a_second(error);
        }
    }

    fn warn_once_a_second(&self, error: &Error) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if now >= state.next_warning_at {
            state.next_warning_at = now + PAUSE;
            drop(state);
            (self.warn)(&self.runner.policy, error);
        }
    }
}
