//! *Drains* a context: after a message from the broker, processes the stored messages that have waited for it. Only
//! `Consumer::sequence` does this.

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

/// Processes the released messages of an instance one by one. It uses `inbox_next` instead of a poll, because that
/// needs no round trip for a lease, and says whether another message is ready.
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
                // Commit although there is no message, because the search may have updated what stored messages wait
                // for.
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
            // After the rollback, the message is ready again, so the next round gets the same one.
            Err(error) if conflicts.may_retry(&error).await => continue,
            Err(error) => match run.record(&delivery, error).await {
                Err(error) if !error.is_stored() => Err(error),
                // `NotTaken` means that the inbox has ignored a postponement. The message is then still ready, so stop,
                // or the drain would run it again at once.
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

/// Logs the error of a drain. The caller does not get it, because its own messages are committed, and a later sweep
/// processes the released ones.
pub(super) fn log_drain(consumer: &Settings, error: Option<&Error>) {
    if let Some(error) = error {
        let (consumer, sqlstate) = (&*consumer.policy.name, error.sqlstate());
        warn!(consumer, sqlstate, "released messages are left to a sweep");
    }
}
