//! What the workers share, and how they poll.
//!
//! A worker is asleep, hungry or busy. It gets a connection before it becomes hungry, and the first
//! hungry worker polls one message for each of them. A leased message therefore waits neither for a
//! handler nor for the pool. With batches, a poll is also for the sleepers, who are then woken, so
//! that a slow handler does not hold up other contexts while they sleep.

use std::{
    collections::VecDeque,
    future::pending,
    sync::{
        self,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{sync::Mutex, time};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::size::Size;
use crate::{
    debts::Debts,
    driver::Driver,
    error::Error,
    gate::Closed,
    inbox::protocol::Scope,
    leased::Leased,
    lock::lock,
    poll::{pay, poll},
    pulse::Pulse,
    state::State,
};

/// How long the team waits after an error, whatever its `poll_interval`.
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);

/// One worker's part of a poll.
#[derive(Default)]
pub(super) struct Share {
    pub(super) messages: Vec<Leased>,
    pub(super) suspect: Option<Closed>,
}

pub(super) struct Team<'c> {
    pub(super) consumer: &'c State,
    pub(super) pulse: &'c Pulse,
    /// Also cancelled by a wrong configuration.
    pub(super) stop: CancellationToken,
    pub(super) debts: Debts,
    pub(super) size: sync::Mutex<Size>,
    /// How many workers have no messages.
    pub(super) idle: AtomicUsize,
    /// How many connections have fallen silent.
    pub(super) silences: AtomicUsize,
    /// Only its holder wakes up, so an idle team polls once each time that the alarm rings.
    sleeper: Mutex<()>,
    /// Whether there was an error after the last poll.
    is_failing: AtomicBool,
    /// How many workers wait for `shares`.
    hungry: AtomicUsize,
    /// The result of the last poll, with an entry for each worker that was hungry then. The mutex is
    /// fair, so those workers come first.
    shares: Mutex<VecDeque<Share>>,
}

impl<'c> Team<'c> {
    pub(super) fn new(consumer: &'c State, pulse: &'c Pulse, concurrency: usize) -> Self {
        Self {
            consumer,
            pulse,
            stop: consumer.stop.child_token(),
            debts: Debts::default(),
            size: Size::new(consumer.batch_size).into(),
            idle: concurrency.into(),
            silences: 0.into(),
            sleeper: Mutex::default(),
            is_failing: false.into(),
            hungry: 0.into(),
            shares: Mutex::default(),
        }
    }

    pub(super) async fn sleep(&self) {
        let _sleeper = self.sleeper.lock().await;
        self.pulse.alarm.sleep(self.consumer.poll_interval).await;
        if self.is_failing.load(Relaxed) {
            time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }

    /// Waits for the stop, and then for the `shutdown_timeout`.
    pub(super) async fn shutdown_deadline(&self) {
        self.stop.cancelled().await;
        match self.consumer.shutdown_timeout {
            Some(limit) => time::sleep(limit).await,
            None => pending().await,
        }
    }

    /// Returns an empty share if the worker can go to sleep.
    pub(super) async fn next_share<D: Driver>(&self, connection: &mut D) -> Result<Share, Error> {
        self.hungry.fetch_add(1, Relaxed);
        let mut shares = self.shares.lock().await;
        let hungry = self.hungry.fetch_sub(1, Relaxed);
        if shares.is_empty() && !self.stop.is_cancelled() {
            match self.poll(connection, hungry).await {
                Ok(polled) => *shares = polled,
                Err(error) => {
                    // Those who have waited for this poll do not repeat it.
                    shares.resize_with(self.hungry.load(Relaxed), Share::default);
                    return Err(error);
                }
            }
        }
        let share = shares.pop_front().unwrap_or_default();
        if !share.messages.is_empty() {
            // There may be work for another one, also after a short poll: that ends at 16 MiB.
            self.pulse.alarm.ring();
        }
        Ok(share)
    }

    async fn poll<D: Driver>(
        &self,
        connection: &mut D,
        hungry: usize,
    ) -> Result<VecDeque<Share>, Error> {
        pay(self.consumer, connection, &self.debts).await?;
        let size = lock(&self.size).get();
        let workers = if size == 1 {
            hungry
        } else {
            self.idle.load(Relaxed)
        };
        let (count, scope) = (workers.saturating_mul(size), Scope::Runs(size));
        let (mut messages, suspect) =
            poll(self.consumer, connection, count, scope, &self.stop).await?;
        self.is_failing.store(false, Relaxed);
        self.pulse.polled(!messages.is_empty());
        for leased in &mut messages {
            // If it has ended the connection of its batch, only a run by itself can show that.
            leased.is_single |= self.debts.was_interrupted(leased);
        }
        let mut shares = spread(messages, workers);
        shares.resize_with(hungry.max(shares.len()), Share::default);
        shares[0].suspect = suspect;
        Ok(shares)
    }

    /// Turns the shares that nobody has fetched into debts.
    pub(super) async fn abandon_shares(&self) {
        for share in self.shares.lock().await.drain(..) {
            self.debts.give_back(share.messages);
        }
    }

    /// Logs an error that may pass. Stops all workers and returns the error if it cannot.
    pub(super) fn survive(&self, error: Error) -> Result<(), Error> {
        let cause = error.of_inbox().unwrap_or(&error);
        let (consumer, sqlstate) = (&*self.consumer.name, cause.sqlstate());
        // An invalid argument, a missing database or schema, a missing object or privilege.
        if matches!(
            sqlstate.and_then(|it| it.get(..2)),
            Some("22" | "3D" | "3F" | "42")
        ) {
            self.stop.cancel();
            return Err(error);
        }
        // Only the server's texts can quote a payload.
        let reason = sqlstate.is_none().then(|| cause.to_string());
        warn!(consumer, sqlstate, reason, "a worker will try again");
        self.is_failing.store(true, Relaxed);
        self.pulse.alarm.ring();
        Ok(())
    }
}

/// Deals whole runs out to at most so many workers, each to the one that has the fewest messages.
fn spread(messages: Vec<Leased>, workers: usize) -> VecDeque<Share> {
    let lengths: Vec<_> = messages
        .chunk_by(Leased::has_context_of)
        .map(<[_]>::len)
        .collect();
    let mut shares = VecDeque::new();
    shares.resize_with(workers.min(lengths.len()), Share::default);
    let mut messages = messages.into_iter();
    for length in lengths {
        if let Some(share) = shares.iter_mut().min_by_key(|it| it.messages.len()) {
            share.messages.extend(messages.by_ref().take(length));
        }
    }
    shares
}
