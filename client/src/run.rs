//! Runs the transaction of one message or of several, and records the failure of one.

use std::time::Duration;

use crate::{
    deadline::DEADLINE,
    delivery::Delivery,
    driver::Driver,
    error::{Conflicts, Error, HandlerError},
    failure::unrecorded,
    handler::{Handler, HandlerFuture},
    inbox::session,
    level::{self, Level},
    message::Message,
    outcome::{Outcome, Status},
    session::Session,
    state::{Kind, State},
};

/// How long a batch waits for a lock (W36). Batches that update the same rows deadlock, and the server
/// only notices that after a second.
pub(crate) const BATCH_LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// A consumer with a connection and a handler.
pub(crate) struct Run<'r, D: Driver, F> {
    pub(crate) consumer: &'r State,
    pub(crate) level: &'r dyn Level<D>,
    pub(crate) connection: &'r mut D,
    pub(crate) handler: Handler<'r, F>,
    /// That of the last take.
    pub(crate) session: Session,
}

impl<'r, 'm, D, F> Run<'r, D, F>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    pub(crate) fn new(
        consumer: &'r State,
        level: &'r dyn Level<D>,
        connection: &'r mut D,
        handler: Handler<'r, F>,
    ) -> Self {
        Self {
            consumer,
            level,
            connection,
            handler,
            session: Session::default(),
        }
    }

    /// Processes a message, or records its failure.
    pub(crate) async fn one(&mut self, delivery: &Delivery<'_, 'm>) -> Result<Outcome, Error> {
        let is_repeat = self.consumer.has_lost_any([delivery]);
        let failure = if is_repeat {
            self.earlier_failure(delivery).await?
        } else {
            None
        };
        let error = match failure {
            Some(failure) => Error::handler(failure),
            None => match self.attempt(&[delivery], None).await {
                Ok(mut outcomes) => return Ok(outcomes.swap_remove(0)),
                Err(error) => error,
            },
        };
        let result = self.record(delivery, error).await;
        result.inspect_err(|it| self.remember(delivery, it, is_repeat))
    }

    /// Returns the failure that this connection's inbox could not be told.
    async fn earlier_failure(
        &mut self,
        delivery: &Delivery<'_, 'm>,
    ) -> Result<Option<HandlerError>, Error> {
        let (consumer, current) = (self.consumer, self.consumer.qualify(session::current()));
        let result = current.autocommit(self.connection, Some(DEADLINE)).await;
        self.session = result.inspect_err(|it| consumer.log(delivery, Err(it), None))?;
        Ok(consumer
            .losses
            .take(&delivery.key(&consumer.name), &self.session.inbox))
    }

    /// Remembers a message if this error has ended its connection.
    pub(crate) fn remember(&self, delivery: &Delivery<'_, '_>, error: &Error, is_repeat: bool) {
        let failure = unrecorded(error);
        if failure.is_some() || is_repeat && error.needs_new_connection() {
            // With the lower level, a redelivery is a retry, and only the second loss in a row counts.
            let counts = is_repeat || self.consumer.kind == Kind::Protocol;
            self.consumer
                .lose(delivery, &self.session, failure.filter(|_| counts));
        }
    }

    /// Processes messages in one transaction.
    pub(crate) async fn attempt(
        &mut self,
        part: &[&Delivery<'_, 'm>],
        lock_timeout: Option<Duration>,
    ) -> Result<Vec<Outcome>, Error> {
        match self.persist(part, lock_timeout).await {
            Err(error) if part.iter().any(|it| it.is_missed(&error)) => {
                let whole: Vec<_> = part.iter().map(|it| it.whole()).collect();
                self.persist(&Vec::from_iter(&whole), lock_timeout).await
            }
            result => result,
        }
    }

    /// Runs the transaction, and again after a conflict. A batch that has deadlocked does not,
    /// because it would probably do so again.
    async fn persist(
        &mut self,
        part: &[&Delivery<'_, 'm>],
        lock_timeout: Option<Duration>,
    ) -> Result<Vec<Outcome>, Error> {
        let mut conflicts = Conflicts::new();
        loop {
            match self.transaction(part, lock_timeout).await {
                Err(error) if part.len() > 1 && error.is_lock_failure() => return Err(error),
                Err(error) if conflicts.may_retry(&error).await => {}
                result => return result,
            }
        }
    }

    pub(crate) async fn transaction(
        &mut self,
        part: &[&Delivery<'_, 'm>],
        lock_timeout: Option<Duration>,
    ) -> Result<Vec<Outcome>, Error> {
        let consumer = self.consumer;
        let (work, outcomes) =
            level::open(consumer, self.level, self.connection, part, lock_timeout).await?;
        self.session.clone_from(&work.session);
        let taken: Vec<_> = part
            .iter()
            .zip(&outcomes)
            .filter_map(|(it, outcome)| (outcome.status == Status::Processed).then_some(*it))
            .collect();
        if taken.is_empty() {
            work.commit_unhandled().await?;
        } else {
            self.handler.handle(consumer, work, &taken).await?;
        }
        for (delivery, outcome) in part.iter().zip(&outcomes) {
            consumer.log(delivery, Ok(outcome), None);
        }
        Ok(outcomes)
    }

    pub(crate) async fn record(
        &mut self,
        delivery: &Delivery<'_, 'm>,
        error: Error,
    ) -> Result<Outcome, Error> {
        level::record(self.consumer, self.level, self.connection, delivery, error).await
    }
}
