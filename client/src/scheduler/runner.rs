//! All that a task needs to run the transactions of one consumer.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use futures_util::future::BoxFuture;
use tracing::warn;

use crate::{
    inbox::{driver::Nesting, message::Message},
    processing::{
        batch_size::BatchSize,
        connection::{Connected, Slot},
        handler::{AnyHandler, Invoker},
        job::Job,
        policy::Policy,
        pool::{Pool, connect},
        processor::Processor,
        shared::Shared,
    },
    workers::{activity::Activities, names::HandlerType},
};

pub(crate) type SharedHandler<P> = Arc<dyn for<'m> AnyHandler<'m, <P as Pool>::Driver> + Send>;

/// A consumer without its public calls. Clones share their live state.
#[derive(Clone)]
pub(crate) struct Runner<P: Pool> {
    pub(crate) pool: P,
    pub(crate) policy: Policy,
    pub(crate) shared: Arc<Shared>,
    pub(crate) handler: SharedHandler<P>,
    pub(crate) handler_type: HandlerType,
    pub(crate) size: Arc<BatchSize>,
    pub(crate) activities: Activities,
}

impl<P: Pool> Runner<P> {
    pub(crate) fn connect(&self) -> BoxFuture<'_, Connected<'_, P::Driver>> {
        // Always warn, because we cannot tell a test's transaction from one that a hook of the pool has begun in
        // production. There, `test_pool` would lose messages.
        if self.policy.nesting == Nesting::Savepoint
            && !self.shared.has_warned_of_test_pool.swap(true, Relaxed)
        {
            warn!(
                consumer = self.policy.name,
                "`test_pool` is set, so nothing is committed"
            );
        }
        connect(&self.pool, self.policy.nesting)
    }

    pub(crate) fn job<'m>(&self, message: &'m Message<'_>) -> Job<'m> {
        if message.is_polled_by(&self.policy.name) {
            Job::new(message.to_stored(), true)
        } else {
            Job::new(traced(message), false)
        }
    }

    pub(crate) fn processor<'r, 'm, G>(
        &'r self,
        connect: &'r (dyn Fn() -> G + Sync),
    ) -> Processor<'r, 'm, P::Driver, G> {
        Processor {
            policy: &self.policy,
            shared: &self.shared,
            size: &self.size,
            handler: Invoker {
                function: &*self.handler,
                start_times: None,
            },
            slot: Slot::new(connect),
        }
    }
}

/// Returns a copy of the message as the inbox stores it: with NUL escaped in its type, id and context, and, with the
/// feature `opentelemetry`, the current trace context in its headers.
pub(crate) fn traced<'m>(message: &'m Message<'_>) -> Message<'m> {
    let message = message.to_stored();
    #[cfg(feature = "opentelemetry")]
    let message = crate::processing::telemetry::open_telemetry::with_trace_context(message);
    message
}
