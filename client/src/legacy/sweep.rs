//! Processes stored messages on one connection.

use super::{
    batch,
    handler::{BatchHandler, Handler},
    losses::close_if_useless,
    outcome::{Outcome, Status, Swept},
    run::{Run, take},
    settings::{Mode, Settings},
};
use crate::{
    driver::{Connection, Driver},
    error::Error,
    inbox::protocol::Scope,
    message::Message,
    processing::{job::Job, transaction::Transaction},
    workers::{activity::Activity, leases::poll_call},
};

/// How many stored messages the handler of a batch gets at most.
pub(super) const BATCH_SIZE: usize = 100;

/// Processes all due messages of the consumer.
pub(super) async fn sweep_all<C: Connection<P>, P>(
    consumer: &Settings,
    connection: &mut C,
    handler: &mut dyn BatchHandler<'_, C::Driver>,
    size: usize,
    activity: &Activity,
) -> Result<Swept, Error> {
    let handler = Handler::new(handler, Some(activity));
    let mut run = Run::new(consumer, Mode::Protocol, connection.driver(), handler);
    let result = sweep(&mut run, size, Scope::All).await;
    close_if_useless(connection, result.as_ref().err()).await;
    result
}

/// Polls and processes batches of this size until a poll is empty. It never leases more than it
/// processes at once.
pub(super) async fn sweep<D: Driver>(
    run: &mut Run<'_, '_, D>,
    size: usize,
    scope: Scope<'_>,
) -> Result<Swept, Error> {
    let (
        Settings {
            policy,
            shared,
            leases,
            stop,
            ..
        },
        activity,
    ) = (run.consumer, run.handler.activity);
    let (mut swept, mut left) = (Swept::default(), run.consumer.drain_limit);
    leases.give_back(policy, run.connection).await?;
    while left > 0 && !stop.is_cancelled() {
        let share = leases
            .poll(policy, shared, run.connection, size.min(left), scope, stop)
            .await?;
        activity.inspect(|it| it.polled(!share.jobs.is_empty()));
        if share.jobs.is_empty() || stop.is_cancelled() {
            leases.abandon(&share.jobs);
            leases.give_back(policy, run.connection).await?;
            break;
        }
        left = left.saturating_sub(share.jobs.len());
        let results =
            batch::process(run, &Vec::from_iter(share.jobs.iter().map(Job::delivery))).await;
        drop(share.suspect);
        activity.inspect(|it| it.finished(&share.jobs));

        let (mut unfinished, mut first_error) = (Vec::new(), None);
        for (mut job, result) in share.jobs.into_iter().zip(results) {
            match swept.count(result) {
                Ok(()) => leases.after_outcome(&job),
                Err(error) => {
                    job.has_lost_connection = error.needs_new_connection() && !error.is_silent();
                    unfinished.push(job);
                    first_error.get_or_insert(error);
                }
            }
        }
        if let Some(error) = first_error {
            leases.abandon_session(run.session.clone());
            for run in unfinished.chunk_by(Job::is_in_run_of) {
                leases.after_error(run, &error);
            }
            return Err(error);
        }
    }
    swept.more = left == 0;
    Ok(swept)
}

/// Polls and takes one message in the handler's own transaction. If the caller drops that transaction, the lease is
/// rolled back with it, and does not expire later as if there had been a crash.
pub(super) async fn take_next<D: Driver>(
    consumer: &Settings,
    transaction: &mut Transaction<'_, D>,
) -> Result<Option<(Message<'static>, Outcome)>, Error> {
    let poll = || poll_call(&consumer.policy, 1, Scope::All);
    while let Some(polled) = transaction.run(poll()).await?.pop() {
        let job = Job::polled(polled);
        let outcome = take(consumer, Mode::Protocol, transaction, &[&job.delivery()])
            .await?
            .swap_remove(0);
        if outcome.status == Status::Processed {
            return Ok(Some((job.message, outcome)));
        }
    }
    Ok(None)
}
