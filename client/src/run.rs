//! Calls the handler, finds the message that failed, and records its failure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::time::error::Elapsed;
use tracing::{debug, error, info, warn};

use crate::{
    consumer::Consumer,
    delivery::{BATCH_LIMIT, Delivery, without_nul},
    driver::{Connection, Driver},
    error::{Conflicts, Error, HandlerError, Verdict, with_causes},
    handler::handle,
    lost::Loss,
    message::Message,
    outcome::{Outcome, Status, Work},
};

/// What a handler returns: `Box::pin(async { … })`.
pub type HandlerFuture<'t> = BoxFuture<'t, Result<(), HandlerError>>;

/// The transaction that a handler gets: `&tokio_postgres::Transaction` or `&mut sqlx::PgConnection`.
pub type Handle<'t, C, P> = <<C as Connection<P>>::Driver as Driver>::Handle<'t>;

/// The inbox gets no more characters of an error's text.
const LONGEST_ERROR: usize = 8_000;

/// After a failure, the rest of a batch is taken again. A longer rest is halved, because otherwise
/// the work would be quadratic when all messages fail.
const LONGEST_REST: usize = 128;

/// The SQL functions that decide about messages and count their failures.
pub(crate) trait Level<D: Driver>: Sync {
    /// Returns what these functions are told about a message from the broker.
    fn delivery<'a, 'm>(&self, consumer: &Consumer, message: &'a Message<'m>) -> Delivery<'a, 'm>;

    /// Returns the outcome that each message has if the transaction commits.
    fn decide<'f>(
        &self,
        consumer: &'f Consumer,
        work: &'f mut Work<'_, D>,
        batch: &'f [&Delivery<'_, '_>],
    ) -> BoxFuture<'f, Result<Vec<Outcome>, Error>>;

    /// Lets the inbox count a failure. Returns `None` if it will retry the message.
    fn record_failure<'f>(
        &self,
        consumer: &'f Consumer,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        failure: &'f Failure,
    ) -> BoxFuture<'f, Result<Option<Outcome>, Error>>;

    /// Stores a message for later, without using an attempt.
    fn postpone<'f>(
        &self,
        consumer: &'f Consumer,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        delay: Duration,
    ) -> BoxFuture<'f, Result<Outcome, Error>>;

    /// Stores a message whose transaction has failed outside the handler, or returns the error.
    fn set_aside<'f>(
        &self,
        consumer: &'f Consumer,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        error: Error,
    ) -> BoxFuture<'f, Result<Outcome, Error>>;
}

/// Why a message was not processed, as the inbox stores it.
pub(crate) struct Failure {
    pub(crate) text: String,
    pub(crate) sqlstate: Option<String>,
    pub(crate) is_permanent: bool,
}

impl Failure {
    pub(crate) fn new(text: &str) -> Self {
        Self {
            text: text.chars().take(LONGEST_ERROR).collect(),
            sqlstate: None,
            is_permanent: false,
        }
    }

    pub(crate) fn of(error: &HandlerError) -> Self {
        let label = if error.is::<Elapsed>() {
            "timeout: "
        } else {
            ""
        };
        Self::new(&format!("{label}{}", with_causes(error)))
    }
}

/// What is left to do for a batch. The numbers are places in the batch.
enum Step {
    Attempt(Vec<usize>),
    Alone(usize),
    Record(usize, Error),
}

/// Makes a handler for slices of one message from a handler for one message.
pub(crate) fn one_by_one<'m, D: Driver, F>(
    mut handler: F,
) -> impl for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send
where
    F: for<'t> FnMut(D::Handle<'t>, &'t Message<'m>) -> HandlerFuture<'t> + Send,
{
    move |handle, messages| handler(handle, messages[0])
}

/// A consumer with a connection and a handler.
pub(crate) struct Run<'r, D: Driver, F> {
    pub(crate) consumer: &'r Consumer,
    pub(crate) level: &'r dyn Level<D>,
    pub(crate) connection: &'r mut D,
    pub(crate) handler: F,
}

impl<'r, 'm, D, F> Run<'r, D, F>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    pub(crate) fn new(
        consumer: &'r Consumer,
        level: &'r dyn Level<D>,
        connection: &'r mut D,
        handler: F,
    ) -> Self {
        Self {
            consumer,
            level,
            connection,
            handler,
        }
    }

    /// Processes a message, or records its failure.
    pub(crate) async fn one(&mut self, delivery: &Delivery<'_, 'm>) -> Result<Outcome, Error> {
        let loss = self.consumer.losses.take(delivery);
        let is_repeat = loss.is_some();
        let error = match loss {
            Some(Loss::Unrecorded(failure)) => Error::handler(failure),
            Some(Loss::Suspected) | None => match self.attempt(&[delivery]).await {
                Ok(mut outcomes) => return Ok(outcomes.swap_remove(0)),
                Err(error) => error,
            },
        };
        let result = self.record(delivery, error).await;
        result.inspect_err(|it| self.consumer.remember(delivery, it, is_repeat))
    }

    /// Processes messages in one transaction, or in several if some of them fail.
    pub(crate) async fn batch(
        &mut self,
        batch: &[Delivery<'_, 'm>],
    ) -> Vec<Result<Outcome, Error>> {
        let mut all: Vec<usize> = (0..batch.len()).collect();
        if self.consumer.sorts_batches {
            all.sort_by_key(|&place| &batch[place].message.context);
        }
        let mut steps = if self.consumer.losses.has_any_of(batch) {
            all.into_iter().rev().map(Step::Alone).collect()
        } else {
            vec![Step::Attempt(all)]
        };
        let mut results = BTreeMap::new();
        let mut has_handler_failed = false;
        // The contexts of messages that were neither processed nor stored. The inbox does not know
        // of those, so it would let later ones overtake.
        let mut stuck = BTreeSet::new();
        while let Some(step) = steps.pop() {
            let is_stuck = |place: usize| {
                batch[place]
                    .context
                    .as_ref()
                    .is_some_and(|it| stuck.contains(it))
            };
            let (place, result) = match step {
                Step::Attempt(mut places) => {
                    places.retain(|&place| !is_stuck(place));
                    let part: Vec<_> = places.iter().map(|&place| &batch[place]).collect();
                    match self.attempt(&part).await {
                        Ok(done) => {
                            results.extend(places.into_iter().zip(done.into_iter().map(Ok)))
                        }
                        Err(error) => {
                            has_handler_failed |=
                                matches!(error, Error::Handler { .. } | Error::CommitUnknown(_));
                            steps.extend(split(batch, &places, error).into_iter().rev());
                        }
                    }
                    continue;
                }
                Step::Alone(place) | Step::Record(place, _) if is_stuck(place) => continue,
                Step::Alone(place) => (place, self.one(&batch[place]).await),
                Step::Record(place, error) => {
                    let result = self.record(&batch[place], error).await;
                    let remember = |it: &Error| self.consumer.remember(&batch[place], it, false);
                    (place, result.inspect_err(remember))
                }
            };
            if let Err(error) = &result
                && !error.is_stored()
                && !matches!(error, Error::InvalidMessage(_))
            {
                stuck.extend(&batch[place].context);
            }
            results.insert(place, result);
        }
        // Without a connection, the search has not found the cause. One message stands for the batch.
        let is_lost = |it: &Result<_, _>| it.as_ref().is_err_and(Error::needs_new_connection);
        if has_handler_failed && let Some((&place, _)) = results.iter().find(|it| is_lost(it.1)) {
            self.consumer.losses.add(&batch[place], Loss::Suspected);
        }
        let held_back = || {
            Err(Error::database(
                "an earlier message of its context was not processed",
            ))
        };
        (0..batch.len())
            .map(|place| results.remove(&place).unwrap_or_else(held_back))
            .collect()
    }

    /// Processes messages in one transaction.
    async fn attempt(&mut self, part: &[&Delivery<'_, 'm>]) -> Result<Vec<Outcome>, Error> {
        match self.persist(part).await {
            Err(error) if part.iter().any(|it| it.is_missed(&error)) => {
                let whole: Vec<_> = part.iter().map(|it| it.whole()).collect();
                self.persist(&Vec::from_iter(&whole)).await
            }
            result => result,
        }
    }

    /// Runs the transaction, and again after a conflict. A batch that has
    /// deadlocked does not: it would probably do so again, and each time takes `deadlock_timeout`.
    async fn persist(&mut self, part: &[&Delivery<'_, 'm>]) -> Result<Vec<Outcome>, Error> {
        if part.is_empty() {
            return Ok(Vec::new());
        }
        let mut conflicts = Conflicts::new();
        loop {
            match self.transaction(part).await {
                Err(error) if part.len() > 1 && is_deadlock(&error) => return Err(error),
                Err(error) if conflicts.may_retry(&error).await => {}
                result => return result,
            }
        }
    }

    async fn transaction(&mut self, part: &[&Delivery<'_, 'm>]) -> Result<Vec<Outcome>, Error> {
        let (work, outcomes) = self
            .consumer
            .open(self.level, self.connection, part)
            .await?;
        let taken: Vec<_> = part
            .iter()
            .zip(&outcomes)
            .filter_map(|(it, outcome)| (outcome.status == Status::Processed).then_some(*it))
            .collect();
        if taken.is_empty() {
            work.commit().await?;
        } else {
            handle(self.consumer, work, &mut self.handler, &taken).await?;
        }
        for (delivery, outcome) in part.iter().zip(&outcomes) {
            self.consumer.log(delivery, Ok(outcome), None);
        }
        Ok(outcomes)
    }

    pub(crate) async fn record(
        &mut self,
        delivery: &Delivery<'_, 'm>,
        error: Error,
    ) -> Result<Outcome, Error> {
        self.consumer
            .record(self.level, self.connection, delivery, error)
            .await
    }
}

/// Returns the steps that follow when a part of a batch has failed.
fn split(batch: &[Delivery<'_, '_>], part: &[usize], error: Error) -> Vec<Step> {
    if let [place] = *part {
        return vec![Step::Record(place, error)];
    }
    let (name, error) = error.split_name();
    // A deadlock is the fault of the batch's size, and not of the message at which it has struck.
    let named = name
        .filter(|_| !is_deadlock(&error))
        .and_then(|name| part.iter().position(|&it| batch[it].message.name() == name));
    let Some(named) = named else {
        return halves(part).into();
    };
    // Its predecessors must commit before the failure is recorded, and its successors afterwards.
    // Other contexts can join the successors, which often saves a transaction. They do so only
    // once, so that their handler does not run again for each further failure.
    let (failed, is_first_failure) = (part[named], part.len() == batch.len());
    let context = &batch[failed].context;
    let (before, mut rest): (Vec<usize>, Vec<usize>) = part[..named]
        .iter()
        .partition(|&&it| !is_first_failure || context.is_some() && batch[it].context == *context);
    rest.extend(&part[named + 1..]);
    let mut steps = vec![Step::Attempt(before), Step::Record(failed, error)];
    if rest.len() > LONGEST_REST {
        steps.extend(halves(&rest));
    } else {
        steps.push(Step::Attempt(rest));
    }
    steps
}

fn is_deadlock(error: &Error) -> bool {
    error.sqlstate() == Some("40P01")
}

fn halves(part: &[usize]) -> [Step; 2] {
    let (left, right) = part.split_at(part.len() / 2);
    [left, right].map(|half| Step::Attempt(half.to_vec()))
}

fn as_ascii(text: &str) -> String {
    let escape = |it: char| {
        if it.is_ascii() {
            it.to_string()
        } else {
            it.escape_unicode().to_string()
        }
    };
    text.chars().map(escape).collect()
}

impl Consumer {
    /// Opens a transaction and asks the inbox about each message.
    pub(crate) async fn open<'c, D: Driver>(
        &self,
        level: &dyn Level<D>,
        connection: &'c mut D,
        batch: &[&Delivery<'_, '_>],
    ) -> Result<(Work<'c, D>, Vec<Outcome>), Error> {
        let mut work = Work::begin(connection).await?;
        let mut outcomes = Vec::with_capacity(batch.len());
        for part in batch.chunks(BATCH_LIMIT) {
            outcomes.extend(level.decide(self, &mut work, part).await?);
        }
        Ok((work, outcomes))
    }

    /// Records why a message was not processed. Returns an outcome if it is not going to be retried.
    pub(crate) async fn record<D: Driver>(
        &self,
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
                    Some(&Verdict::Postponed(delay)) => level
                        .postpone(self, connection, delivery, delay)
                        .await
                        .map(Some),
                    verdict => {
                        let is_permanent = verdict.is_some();
                        let excuses_conflicts = !is_permanent && !self.counts_conflicts;
                        let failure = Failure {
                            is_permanent,
                            sqlstate: sqlstate.clone().filter(|_| excuses_conflicts),
                            ..Failure::of(&source)
                        };
                        self.record_failure(level, connection, delivery, failure)
                            .await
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
            error => level.set_aside(self, connection, delivery, error).await,
        };
        self.log(delivery, result.as_ref(), sqlstate.as_deref());
        result
    }

    /// Lets the inbox count a failure, also if the database's encoding lacks a character of its text.
    pub(crate) async fn record_failure<D: Driver>(
        &self,
        level: &dyn Level<D>,
        connection: &mut D,
        delivery: &Delivery<'_, '_>,
        mut failure: Failure,
    ) -> Result<Option<Outcome>, Error> {
        match level
            .record_failure(self, connection, delivery, &failure)
            .await
        {
            Err(error) if error.sqlstate() == Some("22P05") => {
                failure.text = as_ascii(&without_nul(&failure.text));
                level
                    .record_failure(self, connection, delivery, &failure)
                    .await
            }
            result => result,
        }
    }

    /// Logs the result for a message, and the SQLSTATE of the error that has led to it. Does not log
    /// error texts, because they may quote the payload.
    pub(crate) fn log(
        &self,
        delivery: &Delivery<'_, '_>,
        result: Result<&Outcome, &Error>,
        sqlstate: Option<&str>,
    ) {
        let (consumer, message_type, id) =
            (&*self.name, &*delivery.message.message_type, &*delivery.id);
        match result.map(|outcome| outcome.status) {
            Ok(status @ (Status::Rejected | Status::DeadLetter)) => {
                error!(consumer, message_type, id, ?status, sqlstate, "dead letter");
            }
            Ok(Status::Postponed) => info!(consumer, message_type, id, sqlstate, "postponed"),
            Ok(status) => debug!(consumer, message_type, id, ?status, "done"),
            Err(Error::Handler {
                record_error: Some(error),
                ..
            }) => {
                let sqlstate = error.sqlstate();
                error!(consumer, message_type, id, sqlstate, "failure not recorded");
            }
            Err(error) => {
                let (sqlstate, is_stored) = (error.sqlstate(), error.is_stored());
                warn!(consumer, message_type, id, sqlstate, is_stored, "failed");
            }
        }
    }
}
