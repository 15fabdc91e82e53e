//! How a consumer speaks the protocol. Every consumer uses it for stored messages.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::{
    consumer::Consumer,
    delivery::Delivery,
    driver::Driver,
    error::Error,
    inbox::{
        call::{Call, Recorded, Retries},
        protocol::{self as calls, Polled, Scope},
    },
    message::Message,
    outcome::{Outcome, Status, Work},
    run::{Failure, HandlerFuture, Level, Run},
};

/// How long a message waits whose take has failed.
const DELAY_AFTER_TAKE: Duration = Duration::from_secs(1);

/// `inbox_take` and `inbox_record_failure`. A stored message decides about its redeliveries.
pub(crate) struct Protocol;

impl<D: Driver> Level<D> for Protocol {
    fn delivery<'a, 'm>(&self, _: &Consumer, message: &'a Message<'m>) -> Delivery<'a, 'm> {
        Delivery::new(message)
    }

    fn decide<'f>(
        &self,
        consumer: &'f Consumer,
        work: &'f mut Work<'_, D>,
        batch: &'f [&Delivery<'_, '_>],
    ) -> BoxFuture<'f, Result<Vec<Outcome>, Error>> {
        Box::pin(async move {
            let take = consumer.qualify(calls::take_all(&consumer.name, batch));
            let (taken, taker) = take.run(work.handle()).await?;
            if taken.contains(&true) {
                work.check = taker.done(consumer.schema.as_deref());
            }
            let outcome = |is_taken| Outcome::processed_or(is_taken, Status::NotTaken);
            Ok(taken.into_iter().map(outcome).collect())
        })
    }

    fn record_failure<'f>(
        &self,
        consumer: &'f Consumer,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        failure: &'f Failure,
    ) -> BoxFuture<'f, Result<Option<Outcome>, Error>> {
        Box::pin(async move {
            let (text, sqlstate) = (&failure.text, failure.sqlstate.as_deref());
            let (name, retries) = (&consumer.name, consumer.retries_for(failure));
            let storing = consumer.store(connection, delivery, |it| {
                calls::record_failure_of(name, it, text, sqlstate, retries)
            });
            Ok(match storing.await? {
                Recorded::Retry => None,
                Recorded::Ignored => Some(Outcome::new(Status::NotTaken)),
                Recorded::DeadLetter => Some(Outcome::dead_letter(text)),
            })
        })
    }

    fn postpone<'f>(
        &self,
        consumer: &'f Consumer,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        delay: Duration,
    ) -> BoxFuture<'f, Result<Outcome, Error>> {
        Box::pin(async move {
            let storing = consumer.store(connection, delivery, |it| {
                calls::postpone_of(&consumer.name, it, delay)
            });
            Ok(match storing.await? {
                Recorded::Retry => Outcome::new(Status::Postponed),
                Recorded::Ignored => Outcome::new(Status::NotTaken),
                Recorded::DeadLetter => Outcome::dead_letter("the message is invalid"),
            })
        })
    }

    fn set_aside<'f>(
        &self,
        consumer: &'f Consumer,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        error: Error,
    ) -> BoxFuture<'f, Result<Outcome, Error>> {
        Box::pin(async move {
            let failure = match &error {
                Error::Database(source) if !error.needs_new_connection() => Failure::of(source),
                _ => return Err(error),
            };
            // No handler has run, so this uses no attempt. It also dead-letters an invalid message.
            let outcome = Self
                .postpone(consumer, connection, delivery, DELAY_AFTER_TAKE)
                .await?;
            Ok(match outcome.status {
                Status::DeadLetter => Outcome::dead_letter(&failure.text),
                _ => outcome,
            })
        })
    }
}

/// A stored message on which this process has a lease.
pub(crate) struct Leased {
    message: Message<'static>,
    /// `false` for a plain message, even if its envelope has a context.
    is_ordered: bool,
    /// See [`Polled::is_alone`].
    pub(crate) is_alone: bool,
}

impl Leased {
    fn new(polled: Polled) -> Self {
        Self {
            is_ordered: polled.message.context.is_some(),
            message: polled.message.without_envelope(),
            is_alone: polled.is_alone,
        }
    }

    pub(crate) fn delivery(&self) -> Delivery<'_, 'static> {
        let mut delivery = Delivery::leased(&self.message);
        delivery.context.take_if(|_| !self.is_ordered);
        delivery
    }
}

/// How many stored messages the handler of a batch gets at most.
pub(crate) const BATCH_SIZE: usize = 100;

/// How many stored messages a call has taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Swept {
    /// Messages that were processed.
    pub processed: usize,
    /// Messages whose handler failed. The inbox retries them, or they are dead letters.
    pub failed: usize,
    /// Whether the call has reached the [`drain_limit`](Consumer::drain_limit), so that more
    /// messages may be due.
    pub more: bool,
}

impl Swept {
    /// Counts a result, or returns its error if the inbox has not recorded it.
    pub(crate) fn count(&mut self, result: Result<Outcome, Error>) -> Result<(), Error> {
        match result.map(|outcome| outcome.status) {
            Ok(Status::Processed) => self.processed += 1,
            Ok(Status::NotTaken | Status::Postponed) => {}
            Err(error) if !error.is_stored() => return Err(error),
            _ => self.failed += 1,
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.processed += other.processed;
        self.failed += other.failed;
    }
}

impl Consumer {
    pub(crate) fn qualify<'a, T>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        call.in_schema(self.schema.as_deref())
    }

    fn retries(&self) -> Retries {
        Retries {
            max_attempts: self.give_up_after,
            backoff: self.retry_after,
        }
    }

    pub(crate) fn retries_for(&self, failure: &Failure) -> Retries {
        let mut retries = self.retries();
        if failure.is_permanent {
            retries.max_attempts = 1;
        }
        retries
    }

    /// Runs a call that stores a message for later.
    async fn store<'a, 'm, D: Driver>(
        &'a self,
        connection: &mut D,
        delivery: &Delivery<'a, 'm>,
        call: impl Fn(&Delivery<'a, 'm>) -> Call<'a, Recorded>,
    ) -> Result<Recorded, Error> {
        match self.qualify(call(delivery)).autocommit(connection).await {
            Err(error) if delivery.is_missed(&error) => {
                self.qualify(call(&delivery.whole()))
                    .autocommit(connection)
                    .await
            }
            result => result,
        }
    }

    /// Ends the leases of messages that this process will not begin.
    pub(crate) async fn give_back<D: Driver>(
        &self,
        connection: &mut D,
        polled: &[Leased],
    ) -> Result<(), Error> {
        // The first message of a context brings the others with it.
        for run in polled
            .chunk_by(|a, b| a.is_ordered && b.is_ordered && a.message.context == b.message.context)
        {
            Protocol
                .postpone(self, connection, &run[0].delivery(), Duration::ZERO)
                .await?;
        }
        Ok(())
    }

    fn poll_call<'a>(&'a self, count: usize, scope: Scope<'a>) -> Call<'a, Vec<Polled>> {
        self.qualify(calls::poll_in(
            scope,
            &self.name,
            count,
            self.lease,
            self.retries(),
        ))
    }

    pub(crate) async fn poll<D: Driver>(
        &self,
        connection: &mut D,
        count: usize,
        scope: Scope<'_>,
    ) -> Result<Vec<Leased>, Error> {
        let polled = self.poll_call(count, scope).autocommit(connection).await?;
        Ok(polled.into_iter().map(Leased::new).collect())
    }

    /// Polls in the transaction of the handler, so that a dropped [`Work`] leaves no lease behind.
    pub(crate) async fn take_next<'c, D: Driver>(
        &self,
        connection: &'c mut D,
    ) -> Result<Option<(Work<'c, D>, Message<'static>)>, Error> {
        let mut work = Work::begin(connection).await?;
        while let Some(polled) = self
            .poll_call(1, Scope::All)
            .run(work.handle())
            .await?
            .pop()
        {
            let leased = Leased::new(polled);
            let outcomes = Protocol
                .decide(self, &mut work, &[&leased.delivery()])
                .await?;
            if outcomes[0].status == Status::Processed {
                return Ok(Some((work, leased.message)));
            }
        }
        work.commit().await?;
        Ok(None)
    }
}

impl<'m, D, F> Run<'_, D, F>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    /// Polls and processes batches of this size until a poll is empty. It never leases more than it
    /// processes at once.
    pub(crate) async fn sweep(&mut self, size: usize, scope: Scope<'_>) -> Result<Swept, Error> {
        let mut swept = Swept::default();
        let mut left = self.consumer.drain_limit;
        while left > 0 && !self.consumer.stop.is_cancelled() {
            let polled = self
                .consumer
                .poll(self.connection, size.min(left), scope)
                .await?;
            if polled.is_empty() || self.consumer.stop.is_cancelled() {
                self.consumer.give_back(self.connection, &polled).await?;
                break;
            }
            left = left.saturating_sub(polled.len());
            let batch: Vec<_> = polled.iter().map(Leased::delivery).collect();
            for result in self.batch(&batch).await {
                swept.count(result)?;
            }
        }
        swept.more = left == 0;
        Ok(swept)
    }
}
