//! Calls the handler: never twice at once for a message, and within its time limits.

use std::{any::Any, panic::AssertUnwindSafe, pin::pin};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time;
use tracing::{Instrument, info_span, warn};

use crate::{
    delivery::Delivery,
    driver::{Connection, Driver, Executor, Value},
    error::{Error, HandlerError},
    message::Message,
    outcome::{Outcome, Work},
    state::State,
};

/// What a handler returns: `Box::pin(async { … })`.
pub type HandlerFuture<'t> = BoxFuture<'t, Result<(), HandlerError>>;

/// The transaction that a handler gets: `&tokio_postgres::Transaction` or `&mut sqlx::PgConnection`.
pub type Handle<'t, C, P> = <<C as Connection<P>>::Driver as Driver>::Handle<'t>;

/// Makes a handler for slices of one message from a handler for one message.
pub(crate) fn one_by_one<'m, D: Driver, F>(
    mut handler: F,
) -> impl for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send
where
    F: for<'t> FnMut(D::Handle<'t>, &'t Message<'m>) -> HandlerFuture<'t> + Send,
{
    move |handle, messages| handler(handle, messages[0])
}

/// Calls the handler in an open transaction and commits.
pub(crate) async fn handle<'m, D, F>(
    consumer: &State,
    mut work: Work<'_, D>,
    handler: &mut F,
    batch: &[&Delivery<'_, 'm>],
) -> Result<Outcome, Error>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    if let Some(limit) = consumer.timeout {
        // A statement goes on when its future is dropped, and the connection waits for it.
        let milliseconds = i32::try_from(limit.as_millis()).unwrap_or(i32::MAX);
        let limit = Value::Text(Some(milliseconds.max(1).to_string().into()));
        let set = "SELECT pg_catalog.set_config('statement_timeout', $1, true)".to_owned();
        work.handle().query(set, vec![limit]).await?;
    }
    let messages: Vec<_> = batch.iter().map(|it| it.message).collect();
    let (count, id) = (batch.len(), &*batch[0].id);
    let span = info_span!("handler", consumer = consumer.name, count, id);
    let future = async {
        let _started = consumer.running.start(batch)?;
        let mut future = pin!(handler(work.handle(), &messages));
        if batch[0].is_leased {
            if let Ok(result) = time::timeout(consumer.lease, &mut future).await {
                return result;
            }
            let consumer = &*consumer.name;
            warn!(consumer, count, id, "the handler has outlived its lease");
        }
        future.await
    };
    // After a panic, the transaction is rolled back.
    let future = AssertUnwindSafe(future).catch_unwind().instrument(span);
    let result = match consumer.timeout {
        Some(limit) => time::timeout(limit, future).await,
        None => Ok(future.await),
    };
    let failure = match result {
        Ok(Ok(Ok(()))) => match work.commit().await {
            // COMMIT failed, for example because of a deferred constraint.
            Err(Error::Database(source)) => source,
            result => return result,
        },
        Ok(Ok(Err(error))) => error,
        Ok(Err(panic)) => format!("panic: {}", panic_text(&*panic)).into(),
        Err(elapsed) => elapsed.into(),
    };
    Err(Error::handler(failure))
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("unknown reason")
}
