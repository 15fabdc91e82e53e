//! Calls the handler: never twice at once for a message, and within its time limits.

use std::{any::Any, panic::AssertUnwindSafe, pin::pin, slice};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time;
use tracing::{Instrument, info_span, warn};

use crate::{
    deadline::{DEADLINE, within},
    delivery::Delivery,
    driver::{Connection, Driver},
    error::{Error, HandlerError, NamedError},
    inbox::session,
    message::Message,
    outcome::{Outcome, Work},
    pulse::Pulse,
    session::Session,
    state::State,
};

/// What a handler returns: `Box::pin(async { … })`.
pub type HandlerFuture<'t> = BoxFuture<'t, Result<(), HandlerError>>;

/// The transaction that a handler gets: `&tokio_postgres::Transaction` or `&mut sqlx::PgConnection`.
pub type Handle<'t, C, P> = <<C as Connection<P>>::Driver as Driver>::Handle<'t>;

/// The user's handler.
pub(crate) struct Handler<'h, F> {
    function: F,
    /// Whether it takes one message. In a batch, it is then called for each.
    is_for_one: bool,
    /// The workers or the sweep that it belongs to.
    pub(crate) pulse: Option<&'h Pulse>,
}

pub(crate) fn for_batches<'h, F>(function: F) -> Handler<'h, F> {
    Handler {
        function,
        is_for_one: false,
        pulse: None,
    }
}

pub(crate) fn for_one<'h, 'm, D: Driver, F>(
    function: F,
) -> Handler<'h, impl for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send>
where
    F: for<'t> FnMut(D::Handle<'t>, &'t Message<'m>) -> HandlerFuture<'t> + Send,
{
    Handler {
        function: for_slices_of_one::<D, F>(function),
        is_for_one: true,
        pulse: None,
    }
}

fn for_slices_of_one<'m, D: Driver, F>(
    mut function: F,
) -> impl for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send
where
    F: for<'t> FnMut(D::Handle<'t>, &'t Message<'m>) -> HandlerFuture<'t> + Send,
{
    move |handle, messages| function(handle, messages[0])
}

impl<F> Handler<'_, F> {
    /// Handles the messages that a transaction has taken, and commits.
    pub(crate) async fn handle<'m, D>(
        &mut self,
        consumer: &State,
        mut work: Work<'_, D>,
        batch: &[&Delivery<'_, 'm>],
    ) -> Result<Outcome, Error>
    where
        D: Driver,
        F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
    {
        if let Some(limit) = consumer.timeout {
            // A statement goes on when its future is dropped, and the connection waits for it.
            within(
                DEADLINE,
                session::limit_statements(limit).run(work.handle()),
            )
            .await?;
        }
        if self.is_for_one && batch.len() > 1 {
            for delivery in batch {
                let failed = |error| Error::handler(delivery.message.failed(error));
                self.call(consumer, &mut work, slice::from_ref(delivery))
                    .await
                    .map_err(failed)?;
                // After a ROLLBACK, the next handler's writes would commit, and be repeated later.
                check(&mut work)
                    .await
                    .map_err(|error| failed(error.into()))?;
            }
        } else if let Err(failure) = self.call(consumer, &mut work, batch).await {
            return Err(blame(&mut work, failure).await);
        }
        match work.commit().await {
            // COMMIT failed, for example because of a deferred constraint.
            Err(Error::Database(source)) => Err(Error::handler(source)),
            result => result,
        }
    }

    async fn call<'m, D>(
        &mut self,
        consumer: &State,
        work: &mut Work<'_, D>,
        batch: &[&Delivery<'_, 'm>],
    ) -> Result<(), HandlerError>
    where
        D: Driver,
        F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
    {
        let messages: Vec<_> = batch.iter().map(|it| it.message).collect();
        let (name, count, id) = (&*consumer.name, batch.len(), &*batch[0].id);
        let span = info_span!("handler", consumer = name, count, id);
        let future = async {
            let _started = consumer.running.start(&work.session.inbox, name, batch)?;
            let _handling = self.pulse.map(Pulse::handling);
            let mut future = pin!((self.function)(work.handle(), &messages));
            if batch[0].is_leased {
                if let Ok(result) = time::timeout(consumer.lease, &mut future).await {
                    return result;
                }
                warn!(
                    consumer = name,
                    count, id, "the handler has outlived its lease"
                );
            }
            future.await
        };
        // After a panic, the transaction is rolled back.
        let future = AssertUnwindSafe(future)
            .catch_unwind()
            .instrument(span)
            .map(|result| {
                result.unwrap_or_else(|panic| Err(format!("panic: {}", panic_text(&*panic)).into()))
            });
        let Some(limit) = consumer.timeout else {
            return future.await;
        };
        let result = time::timeout(limit, future).await;
        if result.is_err() {
            // Its last statement may run for as long again, and the connection would look silent.
            _ = time::timeout(
                limit,
                session::check(&Session::default()).run(work.handle()),
            )
            .await;
        }
        result?
    }
}

async fn check<D: Driver>(work: &mut Work<'_, D>) -> Result<(), Error> {
    let session = work.session.clone();
    within(DEADLINE, session::check(&session).run(work.handle())).await
}

/// Returns the error of a handler. If that names a message of a batch, but hides which SQL error has
/// aborted the transaction, the name is dropped: the cause may be the batch's own `lock_timeout`, or
/// an error that was swallowed for another message.
async fn blame<D: Driver>(work: &mut Work<'_, D>, failure: HandlerError) -> Error {
    let is_named = work.lock_timeout.is_some() && failure.is::<NamedError>();
    let error = Error::handler(failure);
    if is_named && matches!(error.sqlstate(), None | Some("25P02")) && check(work).await.is_err() {
        return error.split_name().1;
    }
    error
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("unknown reason")
}
