//! Runs the handler of a batch, and finds the message that has failed.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    outcome::Outcome,
    run::Run,
    settings::{Mode, Settings},
};
use crate::{
    driver::Driver,
    error::Error,
    inbox::delivery::Delivery,
    name::Name,
    processing::{failure::describe, transaction::Ended},
    verdict::Verdict,
};

/// After a message has failed, the rest of its batch is taken again. A rest of more than this many messages is halved
/// first, because the work would otherwise be quadratic when all messages fail.
const LONGEST_REST: usize = 128;

/// What is left to do for a batch: process messages together, process one by itself, or record the failure of one. The
/// numbers are indexes into the batch.
enum Step {
    Attempt(Vec<usize>),
    Alone(usize),
    Record(usize, Error),
}

/// Processes messages in one transaction, or in several if some of them fail.
pub(super) async fn process<'m, D: Driver>(
    run: &mut Run<'_, 'm, D>,
    batch: &[Delivery<'_, 'm>],
) -> Vec<Result<Outcome, Error>> {
    let Settings {
        policy,
        losses,
        mode,
        ..
    } = run.consumer;
    let mut all: Vec<usize> = (0..batch.len()).collect();
    if *mode != Mode::Protocol {
        // Sort by context, so that the handlers of concurrent batches lock their rows in the same order.
        all.sort_by_key(|&place| &batch[place].message.context);
    }
    let mut steps = if losses.has_any(policy, batch) {
        all.into_iter().rev().map(Step::Alone).collect()
    } else {
        vec![Step::Attempt(all)]
    };
    let mut results = BTreeMap::new();
    let mut has_handler_failed = false;
    // Stop once the connection no longer answers, because each further step would wait until its deadline.
    let mut is_silent = false;
    // The contexts of messages that were neither processed nor stored. The inbox does not know of such a message, and
    // would let later ones of its context overtake it, so those are left out too.
    let mut stuck = BTreeSet::new();
    while !is_silent && let Some(step) = steps.pop() {
        let is_stuck = |place: usize| {
            batch[place]
                .context
                .as_ref()
                .is_some_and(|it| stuck.contains(it))
        };
        let (place, result) = match step {
            Step::Attempt(mut places) => {
                places.retain(|&place| !is_stuck(place));
                if places.is_empty() {
                    continue;
                }
                let part: Vec<_> = places.iter().map(|&place| &batch[place]).collect();
                match run.attempt(&part).await {
                    Ok(done) => results.extend(places.into_iter().zip(done.into_iter().map(Ok))),
                    Err(error) => {
                        is_silent = error.is_silent();
                        has_handler_failed |=
                            matches!(error, Error::Handler { .. } | Error::CommitUnknown(_));
                        steps.extend(
                            split(batch, &places, run.handler.culprit.take(), error)
                                .into_iter()
                                .rev(),
                        );
                    }
                }
                continue;
            }
            Step::Alone(place) | Step::Record(place, _) if is_stuck(place) => continue,
            Step::Alone(place) => (place, run.one(&batch[place]).await),
            Step::Record(place, error) => {
                let result = run.record(&batch[place], error).await;
                (
                    place,
                    result.inspect_err(|it| run.remember(&batch[place], it, false)),
                )
            }
        };
        if let Err(error) = &result
            && !error.is_stored()
            && !matches!(error, Error::InvalidMessage(_))
        {
            is_silent = error.is_silent();
            stuck.extend(&batch[place].context);
        }
        results.insert(place, result);
    }
    // A handler has failed and the connection is lost, so we could not find the message that is to blame. Remember the
    // first message that has met the loss. When the caller repeats a batch with that message, all its messages run one
    // by one.
    let is_lost = |it: &Result<_, _>| it.as_ref().is_err_and(Error::needs_new_connection);
    if has_handler_failed && let Some((&place, _)) = results.iter().find(|it| is_lost(it.1)) {
        losses.add(policy, &batch[place], &run.session.inbox, None);
    }
    let left_out = || {
        Err(if is_silent {
            Error::silent()
        } else {
            Error::database("an earlier message of its context was not processed")
        })
    };
    (0..batch.len())
        .map(|place| results.remove(&place).unwrap_or_else(left_out))
        .collect()
}

/// Returns the steps that follow when a part of a batch has failed.
fn split(
    batch: &[Delivery<'_, '_>],
    part: &[usize],
    name: Option<Name>,
    error: Error,
) -> Vec<Step> {
    if let [place] = *part {
        return vec![Step::Record(place, error)];
    }
    // After a deadlock or a lock timeout, ignore the message that the handler names. The cause is the batch's size, and
    // not the message at which the error happened.
    let named = name.filter(|_| !error.is_lock_failure()).and_then(|name| {
        part.iter()
            .position(|&it| Name::of(batch[it].message) == name)
    });
    let Some(named) = named else {
        return match error {
            // The handler has ended the transaction, and may have committed writes for any of these messages since. All
            // of them therefore become dead letters.
            Error::Handler { source, .. } if Ended::is(&error) => {
                let copy = || Error::handler(Verdict::permanent(describe(&source).into()).into());
                part.iter().map(|&it| Step::Record(it, copy())).collect()
            }
            _ => halves(part).into(),
        };
    };
    // The messages before the failed one in its context must commit before the failure is recorded, and those behind it
    // afterwards. Earlier messages of other contexts can be moved to the later part, which often saves a transaction.
    // They are moved only at the batch's first failure, so that the handler does not run them again for each further
    // one.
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

fn halves(part: &[usize]) -> [Step; 2] {
    let (left, right) = part.split_at(part.len() / 2);
    [left, right].map(|half| Step::Attempt(half.to_vec()))
}
