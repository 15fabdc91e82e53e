//! How a consumer speaks the protocol. Every consumer uses it for stored messages.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::{
    delivery::Delivery,
    driver::Driver,
    error::Error,
    failure::Failure,
    inbox::{
        call::{Call, Recorded},
        protocol as calls,
    },
    level::Level,
    message::Message,
    outcome::{Outcome, Status, Work},
    state::State,
};

/// How long a message waits whose take has failed.
const DELAY_AFTER_TAKE: Duration = Duration::from_secs(1);

/// `inbox_take` and `inbox_record_failure`. A stored message decides about its redeliveries.
pub(crate) struct Protocol;

impl<D: Driver> Level<D> for Protocol {
    fn delivery<'a, 'm>(&self, _: &State, message: &'a Message<'m>) -> Delivery<'a, 'm> {
        Delivery::new(message)
    }

    fn decide<'f>(
        &self,
        consumer: &'f State,
        work: &'f mut Work<'_, D>,
        batch: &'f [&Delivery<'_, '_>],
    ) -> BoxFuture<'f, Result<Vec<Outcome>, Error>> {
        Box::pin(async move {
            let take = consumer.qualify(calls::take_all(&consumer.name, batch));
            let (taken, taker) = take.take_in(work).await?;
            if taken.contains(&true) {
                work.check = taker.done(consumer.schema.as_deref());
            }
            let outcome = |is_taken| Outcome::processed_or(is_taken, Status::NotTaken);
            Ok(taken.into_iter().map(outcome).collect())
        })
    }

    fn record_failure<'f>(
        &self,
        consumer: &'f State,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        failure: &'f Failure,
    ) -> BoxFuture<'f, Result<Option<Outcome>, Error>> {
        Box::pin(async move {
            let (text, sqlstate) = (&failure.text, failure.sqlstate.as_deref());
            let (name, retries) = (&consumer.name, consumer.retries_for(failure));
            let storing = store(consumer, connection, delivery, |it| {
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
        consumer: &'f State,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        delay: Duration,
    ) -> BoxFuture<'f, Result<Outcome, Error>> {
        Box::pin(async move {
            let storing = store(consumer, connection, delivery, |it| {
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
        consumer: &'f State,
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

/// Runs a call that stores a message for later.
async fn store<'a, 'm, D: Driver>(
    consumer: &'a State,
    connection: &mut D,
    delivery: &Delivery<'a, 'm>,
    call: impl Fn(&Delivery<'a, 'm>) -> Call<'a, Recorded>,
) -> Result<Recorded, Error> {
    let limit = consumer.limit_for(delivery);
    match consumer
        .qualify(call(delivery))
        .autocommit(connection, limit)
        .await
    {
        Err(error) if delivery.is_missed(&error) => {
            consumer
                .qualify(call(&delivery.whole()))
                .autocommit(connection, limit)
                .await
        }
        result => result,
    }
}
