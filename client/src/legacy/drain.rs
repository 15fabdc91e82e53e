//! Processes the stored messages that those of the broker have released. Only `Consumer::sequence` does.

use std::collections::BTreeSet;

use tracing::warn;

use super::{
    claims,
    outcome::{Outcome, Status},
    run::Run,
    settings::{Mode, Settings},
    sweep::{BATCH_SIZE, sweep},
};
use crate::{
    driver::Driver,
    error::{Conflicts, Error},
    inbox::{
        delivery::{BATCH_LIMIT, Delivery},
        protocol::Scope,
    },
    message::InstanceNumber,
    processing::transaction::Transaction,
};

/// Processes the released messages of an instance one by one. `inbox_next` needs no round trip
/// for a lease, and says whether another message is ready.
pub(super) async fn drain<D: Driver>(
    run: &mut Run<'_, '_, D>,
    instance: InstanceNumber,
) -> Result<(), Error> {
    for _ in 0..run.consumer.drain_limit {
        if run.consumer.stop.is_cancelled() || !drain_one(run, instance).await? {
            break;
        }
    }
    Ok(())
}

/// Returns whether another message may be ready.
async fn drain_one<D: Driver>(
    run: &mut Run<'_, '_, D>,
    instance: InstanceNumber,
) -> Result<bool, Error> {
    let consumer = run.consumer;
    let mut conflicts = Conflicts::new();
    loop {
        let mut transaction = Transaction::begin_for_handler(
            &consumer.policy,
            &consumer.shared,
            run.connection,
            Vec::new(),
        )
        .await?;
        let (message, outcome) =
            match claims::take_next(consumer, &mut transaction, Some(instance)).await {
                Ok(Some(next)) => next,
                // The call may have changed what other messages wait for.
                Ok(None) => return transaction.commit_unhandled().await.map(|()| false),
                Err(error) if conflicts.may_retry(&error).await => continue,
                Err(error) => return Err(error),
            };
        let delivery = claims::delivery(run.mode, &message);
        return match run
            .handler
            .handle(consumer, transaction, &[&delivery])
            .await
        {
            Ok(()) => {
                consumer.log(&delivery, Ok(&outcome), None);
                Ok(outcome.released.is_some())
            }
            // The message is ready again, and so it comes next.
            Err(error) if conflicts.may_retry(&error).await => continue,
            Err(error) => match run.record(&delivery, error).await {
                Err(error) if !error.is_stored() => Err(error),
                // A postponement that was ignored leaves the message ready.
                Ok(outcome) => Ok(outcome.status != Status::NotTaken),
                Err(_) => Ok(true),
            },
        };
    }
}

/// Processes the messages that a batch has released, in batches.
pub(super) async fn drain_contexts<'m, D: Driver>(
    mut run: Run<'_, 'm, D>,
    batch: &[Delivery<'_, 'm>],
    results: &[Result<Outcome, Error>],
) -> Result<(), Error> {
    let released: BTreeSet<&str> = batch
        .iter()
        .zip(results)
        .filter_map(|(it, result)| result.as_ref().ok()?.released.and(it.context.as_deref()))
        .collect();
    run.mode = Mode::Protocol;
    for contexts in Vec::from_iter(released).chunks(BATCH_LIMIT) {
        if sweep(&mut run, BATCH_SIZE, Scope::Contexts(contexts))
            .await?
            .more
        {
            break;
        }
    }
    Ok(())
}

/// The caller's own messages are committed, so a failed drain is not its error.
pub(super) fn log_drain(consumer: &Settings, error: Option<&Error>) {
    if let Some(error) = error {
        let (consumer, sqlstate) = (&*consumer.policy.name, error.sqlstate());
        warn!(consumer, sqlstate, "released messages are left to a sweep");
    }
}
