//! Calls the handler: never twice at once for a message, and within its time limits.

use std::{
    any::Any,
    collections::HashSet,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
};

use futures_util::FutureExt;
use tokio::time;
use tracing::{Instrument, info_span, warn};

use crate::{
    consumer::Consumer,
    delivery::{Delivery, Key},
    driver::{Driver, Executor, Value},
    error::{Error, HandlerError},
    message::Message,
    outcome::{Outcome, Work},
    run::HandlerFuture,
};

/// The messages whose handlers are running.
///
/// A handler can outlive its session, and the inbox then hands its message out again. If that
/// started another handler, one message that hangs would occupy every worker.
#[derive(Debug, Default)]
pub(crate) struct Running(Mutex<HashSet<Key>>);

impl Running {
    fn keys(&self) -> MutexGuard<'_, HashSet<Key>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start(&self, batch: &[&Delivery<'_, '_>]) -> Result<Started<'_>, HandlerError> {
        let keys: Vec<_> = batch.iter().map(|it| it.key()).collect();
        let mut running = self.keys();
        if let Some(place) = keys.iter().position(|it| running.contains(it)) {
            let message = batch[place].message;
            return Err(message.failed("an earlier handler of this message is still running"));
        }
        running.extend(keys.iter().cloned());
        Ok(Started(self, keys))
    }
}

/// Keeps messages in [`Running`] until their handler ends or is dropped.
struct Started<'r>(&'r Running, Vec<Key>);

impl Drop for Started<'_> {
    fn drop(&mut self) {
        let mut running = self.0.keys();
        for key in &self.1 {
            running.remove(key);
        }
    }
}

/// Calls the handler in an open transaction and commits.
pub(crate) async fn handle<'m, D, F>(
    consumer: &Consumer,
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
