//! Processes stored messages on one connection.

use crate::{
    batch,
    driver::{Connection, Driver},
    error::Error,
    gate::alone_if,
    handler::{Handler, HandlerFuture},
    inbox::protocol::Scope,
    leased::Leased,
    lost::close_if_useless,
    message::Message,
    outcome::Swept,
    poll::{give_back, pay, poll},
    protocol::Protocol,
    pulse::Pulse,
    run::Run,
    state::State,
};

/// How many stored messages the handler of a batch gets at most.
pub(crate) const BATCH_SIZE: usize = 100;

/// Processes all due messages of the consumer.
pub(crate) async fn sweep_all<'h, 'm, C, P, F>(
    consumer: &'h State,
    connection: &'h mut C,
    mut handler: Handler<'h, F>,
    size: usize,
    pulse: &'h Pulse,
) -> Result<Swept, Error>
where
    C: Connection<P>,
    F: for<'t> FnMut(<C::Driver as Driver>::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t>
        + Send,
{
    handler.pulse = Some(pulse);
    let mut run = Run::new(consumer, &Protocol, connection.driver(), handler);
    let result = sweep(&mut run, size, Scope::All).await;
    drop(run);
    close_if_useless(connection, result.as_ref().err()).await;
    result
}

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
    let (consumer, pulse) = (run.consumer, run.handler.pulse);
    let (stop, debts) = (&consumer.stop, &*consumer.debts);
    let mut swept = Swept::default();
    let mut left = consumer.drain_limit;
    pay(consumer, run.connection, debts).await?;
    while left > 0 && !stop.is_cancelled() {
        let (polled, suspect) = poll(consumer, run.connection, size.min(left), scope, stop).await?;
        pulse.inspect(|it| it.polled(!polled.is_empty()));
        if polled.is_empty() || stop.is_cancelled() {
            give_back(consumer, run.connection, &polled).await?;
            break;
        }
        left = left.saturating_sub(polled.len());
        let deliveries: Vec<_> = polled.iter().map(Leased::delivery).collect();
        let results = alone_if(suspect, consumer.lease, batch::process(run, &deliveries)).await;
        pulse.inspect(|it| it.finished(polled.len()));

        let (mut interrupted, mut first_error) = (Vec::new(), None);
        for (leased, result) in polled.into_iter().zip(results) {
            match swept.count(result) {
                Ok(()) => debts.finish(&leased),
                Err(error) => {
                    interrupted.push(leased);
                    first_error.get_or_insert(error);
                }
            }
        }
        if let Some(error) = first_error {
            debts.end(run.session.clone());
            debts.interrupt(interrupted);
            return Err(error);
        }
    }
    swept.more = left == 0;
    Ok(swept)
}
