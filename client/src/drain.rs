//! Processes the stored messages that those of the broker have released. Only `Consumer::sequence` does.

use std::collections::BTreeSet;

use tracing::warn;

use crate::{
    delivery::{BATCH_LIMIT, Delivery},
    driver::Driver,
    error::{Conflicts, Error},
    handler::HandlerFuture,
    inbox::protocol::Scope,
    lower::hand_out_next,
    message::{InstanceNumber, Message},
    outcome::{Outcome, Status},
    protocol::Protocol,
    run::Run,
    state::State,
    sweep::{BATCH_SIZE, sweep},
};

/// Processes the released messages of an instance one by one. `inbox_next` needs no round trip
/// for a lease, and says whether another message is ready.
pub(crate) async fn drain<'m, D, F>(
    run: &mut Run<'_, D, F>,
    instance: InstanceNumber,
) -> Result<(), Error>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    for _ in 0..run.consumer.drain_limit {
        if run.consumer.stop.is_cancelled() || !drain_one(run, instance).await? {
            break;
        }
    }
    Ok(())
}

/// Returns whether another message may be ready.
async fn drain_one<'m, D, F>(
    run: &mut Run<'_, D, F>,
    instance: InstanceNumber,
) -> Result<bool, Error>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    let consumer = run.consumer;
    let mut conflicts = Conflicts::new();
    loop {
        let (work, message) = match hand_out_next(consumer, run.connection, Some(instance)).await {
            Ok(Some(next)) => next,
            Ok(None) => return Ok(false),
            Err(error) if conflicts.may_retry(&error).await => continue,
            Err(error) => return Err(error),
        };
        let delivery = run.level.delivery(consumer, &message);
        return match run.handler.handle(consumer, work, &[&delivery]).await {
            Ok(outcome) => {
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
pub(crate) async fn drain_contexts<'m, D, F>(
    mut run: Run<'_, D, F>,
    batch: &[Delivery<'_, 'm>],
    results: &[Result<Outcome, Error>],
) -> Result<(), Error>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    let released: BTreeSet<&str> = batch
        .iter()
        .zip(results)
        .filter_map(|(it, result)| result.as_ref().ok()?.released.and(it.context.as_deref()))
        .collect();
    run.level = &Protocol;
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
pub(crate) fn log_drain(consumer: &State, error: Option<&Error>) {
    if let Some(error) = error {
        let (consumer, sqlstate) = (&*consumer.name, error.sqlstate());
        warn!(consumer, sqlstate, "released messages are left to a sweep");
    }
}
