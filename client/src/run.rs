//! Calls the handler, finds the message that failed, and records its failure.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    delivery::Delivery,
    driver::Driver,
    error::{Conflicts, Error},
    handler::{HandlerFuture, handle},
    level::{self, Level},
    lost::Loss,
    message::Message,
    outcome::{Outcome, Status},
    state::State,
};

/// After a failure, the rest of a batch is taken again. A longer rest is halved, because otherwise
/// the work would be quadratic when all messages fail.
const LONGEST_REST: usize = 128;

/// What is left to do for a batch. The numbers are places in the batch.
enum Step {
    Attempt(Vec<usize>),
    Alone(usize),
    Record(usize, Error),
}

/// A consumer with a connection and a handler.
pub(crate) struct Run<'r, D: Driver, F> {
    pub(crate) consumer: &'r State,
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
        consumer: &'r State,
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
        let (work, outcomes) =
            level::open(self.consumer, self.level, self.connection, part).await?;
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
        level::record(self.consumer, self.level, self.connection, delivery, error).await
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
