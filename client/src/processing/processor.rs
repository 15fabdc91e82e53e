//! Takes messages, runs their handlers, and records their failures: one by one, or in batches.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{Instrument, warn};

use super::{
    batch_size::{BatchSize, SMALLEST_BATCH, Window},
    connection::{Connected, Slot},
    failure::{Failure, Kind, is_for_caller},
    handler::{AnyHandler, Runner, StartTimes},
    job::{Alone, Job},
    outcome::Outcome,
    policy::Policy,
    telemetry::{Observation, log_failure},
    transaction::{BATCH_LOCK_TIMEOUT, Ended, Transaction},
};
use crate::{
    driver::Driver,
    error::{Conflicts, Error, HandlerError},
    inbox::{
        delivery::{Delivery, fitting},
        session::{Session, Setting},
    },
};

/// A handler that takes this long in a batch may have met the `lock_timeout`, and swallowed the error (W41).
const SLOW_HANDLER: Duration = Duration::from_millis(18);

/// A batch that is idle for this long is ended, which frees a handler that waits, on a second connection, for a
/// lock of its own batch (W36).
const BATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("a handler took 18 ms or more")]
struct Slow;

pub(crate) struct Processor<'r, 'm, D: Driver, G> {
    pub(crate) policy: &'r Policy,
    pub(crate) size: &'r BatchSize,
    pub(crate) handler: Caller<'r, 'm, D>,
    pub(crate) slot: Slot<'r, D, G>,
}

/// Calls the user's handler, and registers each call while it runs.
pub(crate) struct Caller<'r, 'm, D: Driver> {
    pub(crate) function: &'r dyn AnyHandler<'m, D>,
    pub(crate) runner: &'r Runner,
    /// Start times of running handlers, for the workers' liveness check. `None` in the broker's loop.
    pub(crate) start_times: Option<&'r StartTimes>,
}

/// How far a batch has come.
#[derive(Default)]
struct Progress {
    /// The span of each handler that has started, with its message's index in the batch.
    observations: Vec<(usize, Observation)>,
    /// Whether all handlers have succeeded, so that a failure cannot be traced to one message.
    is_committing: bool,
}

impl<'r, 'm, D: Driver, G: Future<Output = Connected<'r, D>>> Processor<'r, 'm, D, G> {
    /// Processes the jobs in turn, and returns the outcomes of those that it has finished before the stop. It
    /// still goes on to a message that has ended its batch's transaction, which a redelivery would run again.
    pub(crate) async fn process_all(
        &mut self,
        jobs: &mut [Job<'m>],
        is_stopped: impl Fn() -> bool,
    ) -> Result<Vec<Outcome>, Error> {
        let mut outcomes = Vec::new();
        while outcomes.len() < jobs.len() {
            let end = jobs.len().min(outcomes.len() + self.policy.batch_size);
            let next = &mut jobs[outcomes.len()..end];
            if is_stopped() && !next.iter().any(Job::has_ended_its_batch) {
                break;
            }
            outcomes.extend(self.process_next(next).await?);
        }
        Ok(outcomes)
    }

    /// Processes the first job, or a batch that begins with it, and returns their outcomes. A failed batch
    /// returns none, and the next calls go another way. An error means that the inbox could not be told of
    /// the first job.
    pub(crate) async fn process_next(
        &mut self,
        jobs: &mut [Job<'m>],
    ) -> Result<Vec<Outcome>, Error> {
        if let Some(handler) = self.handler.function.as_bulk() {
            return self.process_list(handler, jobs).await;
        }
        let end = jobs.iter().position(|it| it.runs_alone.is_some());
        let length = match end.map(|end| (end, &jobs[end].runs_alone)) {
            // The messages before one that has failed stay together, although the size has shrunk since.
            Some((end, Some(Alone::Failed | Alone::Ended(_)))) => end,
            _ => self.size.get().min(end.unwrap_or(jobs.len())),
        };
        let length = fitting(jobs[..length].iter().map(|it| &it.message));
        if length >= SMALLEST_BATCH {
            return Ok(self.process_batch(&mut jobs[..length]).await);
        }
        let start = Instant::now();
        let outcome = self.process(&mut jobs[0]).await?;
        if matches!(outcome, Outcome::Processed | Outcome::NotTaken) {
            self.size.after_single(start.elapsed());
        }
        Ok(vec![outcome])
    }

    pub(crate) async fn process(&mut self, job: &mut Job<'m>) -> Result<Outcome, Error> {
        let observation = Observation::start(self.policy, &job.delivery());
        let span = observation.span.clone();
        let failure = match job.runs_alone.take() {
            Some(Alone::Ended(failure)) => failure,
            _ => match self.attempt(&job.delivery()).instrument(span.clone()).await {
                Ok(outcome) => {
                    observation.end(Some(outcome), None);
                    return Ok(outcome);
                }
                Err(error) if is_for_caller(&error, &job.delivery()) => {
                    let failure = Failure::of(&error);
                    log_failure(self.policy, &job.delivery(), &failure, Err(&error));
                    observation.end(None, Some(&failure));
                    return Err(error);
                }
                Err(error) => {
                    let failure = Failure::of(&error);
                    job.has_lost_connection =
                        error.needs_new_connection() && failure.kind != Kind::Blameless;
                    failure
                }
            },
        };
        let result = self
            .record(&job.delivery(), &failure)
            .instrument(span)
            .await;
        observation.end(result.as_ref().ok().copied(), Some(&failure));
        result
    }

    /// Runs the transaction of one message, and again after a conflict.
    async fn attempt(&mut self, delivery: &Delivery<'_, 'm>) -> Result<Outcome, Error> {
        let (mut conflicts, mut whole) = (Conflicts::new(), None);
        loop {
            let result = self.transact(whole.as_ref().unwrap_or(delivery)).await;
            match self.slot.checked(result).await {
                Err(error) if whole.is_none() && delivery.is_missed(&error) => {
                    whole = Some(delivery.whole())
                }
                Err(error) if conflicts.may_retry(&error).await => {}
                result => return result,
            }
        }
    }

    /// Records a failure, on a new connection if the old one has died (W7).
    async fn record(
        &mut self,
        delivery: &Delivery<'_, 'm>,
        failure: &Failure,
    ) -> Result<Outcome, Error> {
        let result = match self.slot.get().await {
            Ok(connection) => failure.record(self.policy, connection, delivery).await,
            Err(error) => Err(error),
        };
        log_failure(self.policy, delivery, failure, result.as_ref());
        self.slot.checked(result).await
    }

    async fn transact(&mut self, delivery: &Delivery<'_, 'm>) -> Result<Outcome, Error> {
        let (policy, witness) = (self.policy, self.slot.sibling());
        let (connection, session) = self.slot.get_with_session().await?;
        let mut transaction =
            Transaction::begin_for_handler(policy, connection, Vec::new()).await?;
        let is_taken = transaction.take(policy, &[delivery]).await? == [true];
        session.clone_from(&transaction.session);
        if is_taken
            && let Err(failure) = self.handler.call(policy, &mut transaction, delivery).await
        {
            return Err(transaction.roll_back_with_witness(failure, witness).await);
        }
        session.is_committing = true;
        if is_taken {
            transaction
                .commit_handled()
                .await
                .map(|()| Outcome::Processed)
        } else {
            transaction
                .commit_unhandled()
                .await
                .map(|()| Outcome::NotTaken)
        }
    }

    /// A failed batch records nothing, because the cause may be another message or the batch's own limits (W35).
    async fn process_batch(&mut self, jobs: &mut [Job<'m>]) -> Vec<Outcome> {
        let (start, mut progress) = (Instant::now(), Progress::default());
        let window = self.size.window();
        let deliveries: Vec<_> = jobs.iter().map(Job::delivery).collect();
        let result = self
            .transact_batch(&Vec::from_iter(&deliveries), &mut progress)
            .await;
        let taken = match self.slot.checked(result).await {
            Ok(taken) => taken,
            Err(error) => {
                self.after_failed_batch(jobs, progress, &error, window, start.elapsed());
                return Vec::new();
            }
        };
        self.size.after_batch(window, jobs.len(), start.elapsed());
        for (_, observation) in progress.observations {
            observation.end(Some(Outcome::Processed), None);
        }
        let outcomes = deliveries.iter().zip(taken).map(|(delivery, is_taken)| {
            if is_taken {
                return Outcome::Processed;
            }
            Observation::start(self.policy, delivery).end(Some(Outcome::NotTaken), None);
            Outcome::NotTaken
        });
        outcomes.collect()
    }

    /// Shrinks the batch size, and marks the failed message to run by itself. If that is unknown, marks all.
    fn after_failed_batch(
        &self,
        jobs: &mut [Job<'m>],
        progress: Progress,
        error: &Error,
        window: Window,
        took: Duration,
    ) {
        let last = progress.observations.last().map(|it| it.0);
        let culprit = last.filter(|_| !progress.is_committing);
        for (_, observation) in progress.observations {
            observation.end_as_repeated();
        }
        let reached = culprit.map_or(jobs.len(), |it| it + 1);
        if self.size.after_failed_batch(window, reached, took) {
            let reason = match error {
                Error::Handler { source, .. } if source.is::<Slow>() => &Slow.to_string(),
                _ => error.sqlstate().unwrap_or("an error"),
            };
            let consumer = &self.policy.name;
            warn!(consumer, reason, "batches keep failing, and become rare");
        }
        for job in &mut jobs[culprit.unwrap_or(0)..reached] {
            job.runs_alone = Some(match culprit {
                Some(_) if Ended::is(error) => Alone::Ended(Failure::of(error)),
                _ => Alone::Failed,
            });
        }
    }

    /// Returns for each message whether it was taken.
    async fn transact_batch(
        &mut self,
        batch: &[&Delivery<'_, 'm>],
        progress: &mut Progress,
    ) -> Result<Vec<bool>, Error> {
        let (policy, witness) = (self.policy, self.slot.sibling());
        let (connection, session) = self.slot.get_with_session().await?;
        let settings = vec![
            Setting::LockTimeout(BATCH_LOCK_TIMEOUT),
            Setting::IdleTimeout(BATCH_IDLE_TIMEOUT),
        ];
        let mut transaction = Transaction::begin_for_handler(policy, connection, settings).await?;
        let taken = transaction.take(policy, batch).await?;
        session.clone_from(&transaction.session);

        for (place, delivery) in batch.iter().enumerate().filter(|it| taken[it.0]) {
            let observation = Observation::start(policy, delivery);
            let span = observation.span.clone();
            progress.observations.push((place, observation));
            let start = Instant::now();
            let failure = match self
                .handler
                .call(policy, &mut transaction, delivery)
                .instrument(span)
                .await
            {
                Err(failure) => failure,
                Ok(()) if start.elapsed() >= SLOW_HANDLER => Slow.into(),
                // After a ROLLBACK, the next handler's writes would commit, and be repeated later.
                Ok(()) => match transaction.check().await {
                    Ok(()) => continue,
                    Err(error) if error.is_silent() => return Err(error),
                    Err(error) => error.into(),
                },
            };
            return Err(transaction.roll_back_with_witness(failure, witness).await);
        }
        (progress.is_committing, session.is_committing) = (true, true);
        if taken.contains(&true) {
            transaction.commit_handled().await?;
        } else {
            transaction.commit_unhandled().await?;
        }
        Ok(taken)
    }
}

impl<'m, D: Driver> Caller<'_, 'm, D> {
    async fn call(
        &self,
        policy: &Policy,
        transaction: &mut Transaction<'_, D>,
        delivery: &Delivery<'_, 'm>,
    ) -> Result<(), HandlerError> {
        let handler = async {
            self.function
                .call(&mut transaction.inner, delivery.message)
                .await
        };
        self.run(policy, &transaction.session, &[delivery], handler)
            .await
    }

    pub(super) async fn run(
        &self,
        policy: &Policy,
        session: &Session,
        messages: &[&Delivery<'_, 'm>],
        handler: impl Future<Output = Result<(), HandlerError>>,
    ) -> Result<(), HandlerError> {
        let _start_time = self.start_times.map(StartTimes::add);
        self.runner
            .run(policy, &session.inbox, messages, handler)
            .await
    }
}
