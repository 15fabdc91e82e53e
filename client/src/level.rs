//! The two levels of SQL functions, and what a consumer does with either.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::{
    delivery::{BATCH_LIMIT, Delivery},
    driver::Driver,
    error::{Error, Verdict},
    failure::Failure,
    message::Message,
    outcome::{Outcome, Work},
    state::State,
    text::{as_ascii, without_nul},
};

/// No delay would give a stored message back: it would keep its place at the front, and spin (W9). One
/// from the broker has no place yet.
const SHORTEST_POSTPONEMENT: Duration = Duration::from_millis(100);

/// The SQL functions that decide about messages and count their failures.
pub(crate) trait Level<D: Driver>: Sync {
    /// Returns what these functions are told about a message from the broker.
    fn delivery<'a, 'm>(&self, consumer: &State, message: &'a Message<'m>) -> Delivery<'a, 'm>;

    /// Returns the outcome that each message has if the transaction commits.
    fn decide<'f>(
        &self,
        consumer: &'f State,
        work: &'f mut Work<'_, D>,
        batch: &'f [&Delivery<'_, '_>],
    ) -> BoxFuture<'f, Result<Vec<Outcome>, Error>>;

    /// Lets the inbox count a failure. Returns `None` if it will retry the message.
    fn record_failure<'f>(
        &self,
        consumer: &'f State,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        failure: &'f Failure,
    ) -> BoxFuture<'f, Result<Option<Outcome>, Error>>;

    /// Stores a message for later, without using an attempt.
    fn postpone<'f>(
        &self,
        consumer: &'f State,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        delay: Duration,
    ) -> BoxFuture<'f, Result<Outcome, Error>>;

    /// Stores a message whose transaction has failed outside the handler, or returns the error.
    fn set_aside<'f>(
        &self,
        consumer: &'f State,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        error: Error,
    ) -> BoxFuture<'f, Result<Outcome, Error>>;
}

/// Opens a transaction and asks the inbox about each message.
pub(crate) async fn open<'c, D: Driver>(
    consumer: &State,
    level: &dyn Level<D>,
    connection: &'c mut D,
    batch: &[&Delivery<'_, '_>],
    lock_timeout: Option<Duration>,
) -> Result<(Work<'c, D>, Vec<Outcome>), Error> {
    let mut work = Work::begin(connection).await?;
    work.limit = consumer.limit_for(batch[0]);
    work.lock_timeout = lock_timeout;
    let mut outcomes = Vec::with_capacity(batch.len());
    for part in batch.chunks(BATCH_LIMIT) {
        outcomes.extend(level.decide(consumer, &mut work, part).await?);
    }
    Ok((work, outcomes))
}

/// Records why a message was not processed. Returns an outcome if it is not going to be retried.
pub(crate) async fn record<D: Driver>(
    consumer: &State,
    level: &dyn Level<D>,
    connection: &mut D,
    delivery: &Delivery<'_, '_>,
    error: Error,
) -> Result<Outcome, Error> {
    let (_, error) = error.split_name();
    let sqlstate = error.sqlstate().map(str::to_owned);
    let result = match error {
        Error::Handler { source, .. } => {
            let recorded = match Verdict::of(&source) {
                Some(&Verdict::Postponed(mut delay)) => {
                    if delivery.message.record.is_some() {
                        delay = delay.max(SHORTEST_POSTPONEMENT);
                    }
                    level
                        .postpone(consumer, connection, delivery, delay)
                        .await
                        .map(Some)
                }
                verdict => {
                    let is_permanent = verdict.is_some();
                    let excuses_conflicts = !is_permanent && !consumer.counts_conflicts;
                    let failure = Failure {
                        is_permanent,
                        sqlstate: sqlstate.clone().filter(|_| excuses_conflicts),
                        ..Failure::of(&source)
                    };
                    record_failure(consumer, level, connection, delivery, failure).await
                }
            };
            match recorded {
                Ok(Some(outcome)) => Ok(outcome),
                recorded => Err(Error::Handler {
                    source,
                    is_stored: recorded.is_ok(),
                    record_error: recorded.err().map(Box::new),
                }),
            }
        }
        error => level.set_aside(consumer, connection, delivery, error).await,
    };
    consumer.log(delivery, result.as_ref(), sqlstate.as_deref());
    result
}

/// Lets the inbox count a failure, also if the database's encoding lacks a character of its text.
pub(crate) async fn record_failure<D: Driver>(
    consumer: &State,
    level: &dyn Level<D>,
    connection: &mut D,
    delivery: &Delivery<'_, '_>,
    mut failure: Failure,
) -> Result<Option<Outcome>, Error> {
    match level
        .record_failure(consumer, connection, delivery, &failure)
        .await
    {
        Err(error) if error.sqlstate() == Some("22P05") => {
            failure.text = as_ascii(&without_nul(&failure.text));
            level
                .record_failure(consumer, connection, delivery, &failure)
                .await
        }
        result => result,
    }
}
