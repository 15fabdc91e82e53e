//! Calls the handler: never twice at once for a message, and within its time limit.

use std::{
    any::Any, collections::HashSet, panic::AssertUnwindSafe, pin::pin, sync::Mutex, time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{self, Instant};
use tracing::warn;

use super::policy::Policy;
use crate::{
    deadline::timeout,
    driver::Driver,
    error::HandlerError,
    inbox::delivery::{Delivery, Key},
    lock::lock,
    message::Message,
};

/// What a handler returns: `Box::pin(async { … })`.
pub type HandlerFuture<'t> = BoxFuture<'t, Result<(), HandlerError>>;

/// The user's handler. What it borrows lives as long as `'m`.
pub(crate) trait AnyHandler<'m, D: Driver>: Sync {
    fn call<'t, 'c: 't>(
        &'t self,
        transaction: &'t mut D::Transaction<'c>,
        message: &'t Message<'m>,
    ) -> HandlerFuture<'t>;

    fn as_bulk(&self) -> Option<&dyn AnyBulkHandler<D>> {
        None
    }
}

/// A user's handler that takes a list.
pub(crate) trait AnyBulkHandler<D: Driver>: Sync {
    fn call_all<'t, 'c: 't>(
        &'t self,
        transaction: &'t mut D::Transaction<'c>,
        messages: &'t [Message<'t>],
    ) -> HandlerFuture<'t>;
}

/// Runs the handlers of one consumer.
#[derive(Debug, Default)]
pub(crate) struct Runner {
    /// The messages whose handlers are running, each with its inbox. A handler can outlive its session,
    /// and the inbox then hands its message out again. If that started another handler, one message that
    /// hangs would occupy every worker (W21).
    running: Mutex<HashSet<(String, Key)>>,
    /// Whether only a call with one message counts as running. If a bulk handler hangs, the other messages of its
    /// list must not fail for that.
    spares_lists: bool,
}

/// Holds the index of the running message in the refused call.
#[derive(Debug, thiserror::Error)]
#[error("an earlier handler of this message is still running")]
pub(crate) struct StillRunning(pub(crate) usize);

impl Runner {
    pub(crate) fn sparing_lists() -> Self {
        Self {
            spares_lists: true,
            ..Self::default()
        }
    }

    /// Runs a handler for these messages of an inbox. A panic and the `timeout` are failures.
    pub(crate) async fn run(
        &self,
        policy: &Policy,
        inbox: &str,
        messages: &[&Delivery<'_, '_>],
        handler: impl Future<Output = Result<(), HandlerError>>,
    ) -> Result<(), HandlerError> {
        let keys = messages
            .iter()
            .map(|it| (inbox.to_owned(), it.key(&policy.name)));
        let _started = self.start(keys.collect())?;
        let handler = AssertUnwindSafe(handler).catch_unwind().map(|result| {
            result.unwrap_or_else(|panic| Err(format!("panic: {}", panic_text(&*panic)).into()))
        });
        let watched = async {
            let mut handler = pin!(handler);
            if messages[0].is_leased {
                if let Ok(result) = time::timeout(policy.lease, &mut handler).await {
                    return result;
                }
                let (consumer, count, id) = (&*policy.name, messages.len(), &*messages[0].id);
                warn!(consumer, count, id, "the handler has outlived its lease");
            }
            handler.await
        };
        match policy.timeout {
            Some(limit) => timeout(limit, watched).await?,
            None => watched.await,
        }
    }

    fn start(&self, mut keys: Vec<(String, Key)>) -> Result<Started<'_>, StillRunning> {
        let mut running = lock(&self.running);
        if let Some(place) = keys.iter().position(|it| running.contains(it)) {
            return Err(StillRunning(place));
        }
        if self.spares_lists && keys.len() > 1 {
            keys.clear();
        }
        running.extend(keys.iter().cloned());
        Ok(Started(self, keys))
    }
}

/// Counts messages as running until their handler ends or is dropped.
struct Started<'r>(&'r Runner, Vec<(String, Key)>);

impl Drop for Started<'_> {
    fn drop(&mut self) {
        let mut running = lock(&self.0.running);
        for key in &self.1 {
            running.remove(key);
        }
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("unknown reason")
}

/// The start time of each handler, or of each share of a poll, that the workers are running.
#[derive(Debug, Default)]
pub(crate) struct StartTimes(Mutex<Vec<Instant>>);

impl StartTimes {
    pub(crate) fn add(&self) -> StartTime<'_> {
        let now = Instant::now();
        lock(&self.0).push(now);
        StartTime(self, now)
    }

    /// Returns how many have run for at least so long.
    pub(crate) fn count(&self, duration: Duration) -> usize {
        lock(&self.0)
            .iter()
            .filter(|it| it.elapsed() >= duration)
            .count()
    }
}

/// Stays in [`StartTimes`] until it is dropped.
pub(crate) struct StartTime<'s>(&'s StartTimes, Instant);

impl Drop for StartTime<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.0.0);
        if let Some(place) = all.iter().position(|it| *it == self.1) {
            all.swap_remove(place);
        }
    }
}
