//! Runs the transaction of one message or of several on the caller's connection, and records failures.

use super::{
    claims,
    handler::Handler,
    losses::unrecorded,
    outcome::{Outcome, Status},
    settings::{Mode, Settings},
};
use crate::{
    deadline::{DEADLINE, within},
    driver::Driver,
    error::{Conflicts, Error, HandlerError},
    inbox::{
        delivery::{Delivery, fitting},
        session::{self, Session},
    },
    processing::{
        failure::{Failure, Kind, is_for_caller},
        outcome::Outcome as Recorded,
        transaction::Transaction,
    },
};

/// A consumer with a connection and a handler.
pub(super) struct Run<'r, 'm, D: Driver> {
    pub(super) consumer: &'r Settings,
    pub(super) mode: Mode,
    pub(super) connection: &'r mut D,
    pub(super) handler: Handler<'r, 'm, D>,
    /// The session in which messages were last taken.
    pub(super) session: Session,
}

impl<'r, 'm, D: Driver> Run<'r, 'm, D> {
    pub(super) fn new(
        consumer: &'r Settings,
        mode: Mode,
        connection: &'r mut D,
        handler: Handler<'r, 'm, D>,
    ) -> Self {
        Self {
            consumer,
            mode,
            connection,
            handler,
            session: Session::default(),
        }
    }

    /// Processes a message, or records its failure.
    pub(super) async fn one(&mut self, delivery: &Delivery<'_, 'm>) -> Result<Outcome, Error> {
        let is_repeat = self
            .consumer
            .losses
            .has_any(&self.consumer.policy, [delivery]);
        let failure = if is_repeat {
            self.earlier_failure(delivery).await?
        } else {
            None
        };
        let error = match failure {
            Some(failure) => Error::handler(failure),
            None => match self.attempt(&[delivery]).await {
                Ok(mut outcomes) => return Ok(outcomes.swap_remove(0)),
                Err(error) => error,
            },
        };
        let result = self.record(delivery, error).await;
        result.inspect_err(|it| self.remember(delivery, it, is_repeat))
    }

    /// Returns the failure of an earlier delivery that could not be recorded, because its connection was lost. Only a
    /// failure that belongs to this connection's inbox counts.
    async fn earlier_failure(
        &mut self,
        delivery: &Delivery<'_, 'm>,
    ) -> Result<Option<HandlerError>, Error> {
        let Settings { policy, losses, .. } = self.consumer;
        let result = within(
            DEADLINE,
            policy
                .qualify(session::current())
                .autocommit(self.connection),
        )
        .await;
        self.session = result.inspect_err(|it| self.consumer.log(delivery, Err(it), None))?;
        Ok(losses.take(&delivery.key(&policy.name), &self.session.inbox))
    }

    /// Adds the message to the consumer's `losses` if this error has ended its connection. `is_repeat` says whether the
    /// message was already there.
    pub(super) fn remember(&self, delivery: &Delivery<'_, '_>, error: &Error, is_repeat: bool) {
        let (
            Settings {
                policy,
                losses,
                mode,
                ..
            },
            failure,
        ) = (self.consumer, unrecorded(error));
        if failure.is_some() || is_repeat && error.needs_new_connection() {
            // In the modes `Plain` and `Sequence`, a redelivery is a retry. After the first loss, the handler therefore
            // runs again, and only a second loss in a row is kept as a failure to record.
            let counts = is_repeat || *mode == Mode::Protocol;
            losses.add(
                policy,
                delivery,
                &self.session.inbox,
                failure.filter(|_| counts),
            );
        }
    }

    /// Processes messages in one transaction, and again after a conflict. A batch that has deadlocked is
    /// not repeated, because it would probably do so again.
    pub(super) async fn attempt(
        &mut self,
        part: &[&Delivery<'_, 'm>],
    ) -> Result<Vec<Outcome>, Error> {
        let (mut conflicts, mut whole) = (Conflicts::new(), Vec::new());
        loop {
            let current = if whole.is_empty() {
                part.to_vec()
            } else {
                Vec::from_iter(&whole)
            };
            match self.transact(&current).await {
                Err(error) if current.iter().any(|it| it.is_missed(&error)) => {
                    whole = part.iter().map(|it| it.whole()).collect();
                }
                Err(error) if part.len() > 1 && error.is_lock_failure() => return Err(error),
                Err(error) if conflicts.may_retry(&error).await => {}
                result => return result,
            }
        }
    }

    /// Takes the messages, calls the handler and commits. Unlike the batches in `processing/batch.rs`, it sets no short
    /// `lock_timeout` for the handler. This handler gets all messages at once, so its duration would not show whether
    /// it has met that timeout and swallowed the error (W41).
    async fn transact(&mut self, part: &[&Delivery<'_, 'm>]) -> Result<Vec<Outcome>, Error> {
        let consumer = self.consumer;
        self.handler.culprit = None;
        let mut transaction = Transaction::begin_for_handler(
            &consumer.policy,
            &consumer.shared,
            self.connection,
            Vec::new(),
        )
        .await?;
        let outcomes = take(consumer, self.mode, &mut transaction, part).await?;
        self.session.clone_from(&transaction.session);
        let taken = part
            .iter()
            .zip(&outcomes)
            .filter(|it| it.1.status == Status::Processed);
        let result = match &*Vec::from_iter(taken.map(|it| *it.0)) {
            [] => transaction.commit_unhandled().await,
            taken => self.handler.handle(consumer, transaction, taken).await,
        };
        self.session.is_committing = matches!(result, Err(Error::CommitUnknown(_)));
        result?;
        for (delivery, outcome) in part.iter().zip(&outcomes) {
            consumer.log(delivery, Ok(outcome), None);
        }
        Ok(outcomes)
    }

    /// Records why a message was not processed. Returns an outcome if the caller can acknowledge the message, as for a
    /// dead letter. Returns an error if the handler has failed and will be tried again, or if nothing was recorded.
    pub(super) async fn record(
        &mut self,
        delivery: &Delivery<'_, 'm>,
        error: Error,
    ) -> Result<Outcome, Error> {
        let failure = Failure::of(&error);
        let recording = record(
            self.consumer,
            self.mode,
            self.connection,
            delivery,
            &failure,
        );
        let result = match error {
            _ if error.is_silent() || is_for_caller(&error, delivery) => Err(error),
            Error::Handler { source, .. } => match recording.await {
                // If an outage has postponed the message, return an error all the same. A caller that leaves retries to
                // the broker runs no workers, and must not acknowledge the message.
                Ok(Some(outcome))
                    if failure.kind != Kind::Blameless || outcome.status != Status::Postponed =>
                {
                    Ok(outcome)
                }
                recorded => Err(Error::Handler {
                    source,
                    is_stored: recorded.is_ok(),
                    record_error: recorded.err().map(Box::new),
                }),
            },
            Error::Database(_) if self.mode == Mode::Protocol && !error.needs_new_connection() => {
                recording.await.and_then(|it| it.ok_or(error))
            }
            error => Err(error),
        };
        self.consumer
            .log(delivery, result.as_ref(), failure.sqlstate.as_deref());
        result
    }
}

/// Returns the outcome that each message has if the transaction commits.
pub(super) async fn take<D: Driver>(
    consumer: &Settings,
    mode: Mode,
    transaction: &mut Transaction<'_, D>,
    batch: &[&Delivery<'_, '_>],
) -> Result<Vec<Outcome>, Error> {
    let mut outcomes = Vec::with_capacity(batch.len());
    while outcomes.len() < batch.len() {
        let rest = &batch[outcomes.len()..];
        let part = &rest[..fitting(rest.iter().map(|it| it.message))];
        if mode == Mode::Protocol {
            let taken = transaction.take(&consumer.policy, part).await?;
            outcomes.extend(
                taken
                    .into_iter()
                    .map(|it| Outcome::processed_or(it, Status::NotTaken)),
            );
        } else {
            outcomes.extend(claims::take(consumer, transaction, part).await?);
        }
    }
    Ok(outcomes)
}

/// Records a failure. Returns `None` if it was counted, and the inbox will retry the message.
pub(super) async fn record<D: Driver>(
    consumer: &Settings,
    mode: Mode,
    connection: &mut D,
    delivery: &Delivery<'_, '_>,
    failure: &Failure,
) -> Result<Option<Outcome>, Error> {
    if mode != Mode::Protocol && matches!(failure.kind, Kind::Ordinary | Kind::Permanent) {
        return claims::record(consumer, connection, delivery, failure).await;
    }
    Ok(
        match failure
            .record(&consumer.policy, &consumer.shared, connection, delivery)
            .await?
        {
            Recorded::Retry => None,
            Recorded::Postponed => Some(Outcome::new(Status::Postponed)),
            Recorded::DeadLetter => Some(Outcome::dead_letter(&failure.text)),
            Recorded::NotTaken | Recorded::Processed => Some(Outcome::new(Status::NotTaken)),
        },
    )
}
