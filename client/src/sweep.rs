//! Processes stored messages on one connection.

use crate::{
    driver::Driver,
    error::Error,
    handler::HandlerFuture,
    inbox::protocol::Scope,
    lease::{Leased, give_back, poll},
    message::Message,
    outcome::Swept,
    run::Run,
};

/// How many stored messages the handler of a batch gets at most.
pub(crate) const BATCH_SIZE: usize = 100;

/// Polls and processes batches of this size until a poll is empty. It never leases more than it
/// processes at once.
pub(crate) async fn sweep<'m, D, F>(
    run: &mut Run<'_, D, F>,
    size: usize,
    scope: Scope<'_>,
) -> Result<Swept, Error>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    let mut swept = Swept::default();
    let mut left = run.consumer.drain_limit;
    while left > 0 && !run.consumer.stop.is_cancelled() {
        let polled = poll(run.consumer, run.connection, size.min(left), scope).await?;
        if polled.is_empty() || run.consumer.stop.is_cancelled() {
            give_back(run.consumer, run.connection, &polled).await?;
            break;
        }
        left = left.saturating_sub(polled.len());
        let batch: Vec<_> = polled.iter().map(Leased::delivery).collect();
        for result in run.batch(&batch).await {
            swept.count(result)?;
        }
    }
    swept.more = left == 0;
    Ok(swept)
}
