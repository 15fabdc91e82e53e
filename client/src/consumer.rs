//! The consumer and its settings.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{handler::Running, lost::Losses};

/// Decides which SQL functions get the messages of the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `inbox_take`
    Protocol,
    /// `inbox_claim`
    Plain,
    /// `inbox_receive`, or `inbox_claim` without a context
    Sequence,
}

/// Processes each message in its own transaction.
///
/// A consumer has no connection. Create one for each inbox, share it or its clones between tasks, and
/// pass a connection to each call. It remembers which handlers are running, and which failures it
/// could not record.
///
/// [`process`](Self::process) takes a handler and does everything else.
/// [`begin`](Self::begin) gives you the transaction instead, and you commit it.
///
/// ```no_run
/// use std::time::Duration;
/// use sequential_inbox_client::Consumer;
///
/// let orders = Consumer::new("orders").give_up_after(5).timeout(Duration::from_secs(30));
/// ```
#[derive(Debug, Clone)]
pub struct Consumer {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// Message types that are known to belong to the sequence.
    pub(crate) types: Arc<Mutex<BTreeSet<String>>>,
    /// Whether a batch is sorted by context, so that handlers lock their own rows in one order.
    pub(crate) sorts_batches: bool,
    /// Whether a handler's conflict with another transaction uses an attempt.
    pub(crate) counts_conflicts: bool,
    pub(crate) schema: Option<String>,
    pub(crate) give_up_after: u32,
    pub(crate) retry_after: Duration,
    pub(crate) timeout: Option<Duration>,
    pub(crate) lease: Duration,
    pub(crate) poll_interval: Duration,
    pub(crate) drain_limit: usize,
    pub(crate) stop: CancellationToken,
    /// Wakes an idle worker before its poll interval is over.
    pub(crate) wake: Arc<Notify>,
    pub(crate) running: Arc<Running>,
    pub(crate) losses: Arc<Losses>,
}

impl Consumer {
    /// Creates a consumer that processes each message once. If `name` is a declared sequence, it
    /// processes the messages of each context in order. Otherwise messages must have no context.
    ///
    /// The name identifies the consumer in the database, for example `billing`. It must stay the
    /// same, and all processes of your service use the same one.
    ///
    /// The inbox stores a message that fails or has to wait, and ignores its redeliveries. **You must
    /// run [`work`](Self::work) or [`sweep`](Self::sweep)** to process those. An invalid message,
    /// such as one without an id, becomes a dead letter.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            kind: Kind::Protocol,
            types: Arc::default(),
            sorts_batches: false,
            counts_conflicts: false,
            schema: None,
            give_up_after: 10,
            retry_after: Duration::from_secs(10),
            timeout: None,
            lease: Duration::from_secs(30),
            poll_interval: Duration::from_secs(1),
            drain_limit: usize::MAX,
            stop: CancellationToken::new(),
            wake: Arc::default(),
            running: Arc::default(),
            losses: Arc::default(),
        }
    }

    /// Sets the schema of the inbox. By default, the `search_path` decides. Name the schema if
    /// others can create objects in a schema of your `search_path`.
    #[must_use]
    pub fn in_schema(mut self, schema: impl Into<String>) -> Self {
        self.schema = Some(schema.into());
        // In another inbox, the same id is another message.
        (self.running, self.losses) = Default::default();
        self
    }

    /// Sets after how many failures a message becomes a dead letter. The inbox counts them, so
    /// this works with every broker, and starts again when an operator retries the message. The
    /// default is 10.
    #[must_use]
    pub fn give_up_after(mut self, failures: u32) -> Self {
        self.give_up_after = failures;
        self
    }

    /// Sets how long a message waits after its first failure until [`sweep`](Self::sweep) retries
    /// it. The time doubles with each failure, up to an hour, and jitter adds up to a quarter.
    /// The default is 10 seconds.
    #[must_use]
    pub fn retry_after(mut self, pause: Duration) -> Self {
        self.retry_after = pause;
        self
    }

    /// Sets how long a handler may take. Its future is then dropped, and that is a failure. The server
    /// cancels a statement that has itself run for this time, so recording the failure can take as
    /// long again. There is no limit by default. A limit costs a round trip for each message.
    #[must_use]
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout = Some(limit);
        self
    }

    /// Sets how long a polled message is reserved for this process. After a crash or a lost session,
    /// its context waits that long. A handler that is still running keeps its message beyond the
    /// lease, and a warning is logged. The default is 30 seconds.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Sets how often [`work`](Self::work) and [`sweep_until_stopped`](Self::sweep_until_stopped)
    /// poll while nothing is due. Shorten it for lower latency. The default is one second.
    #[must_use]
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = interval;
        self
    }

    /// Sets how many stored messages one call of `sweep`, `sweep_batch`, `process` or `process_batch`
    /// takes at most (and at least one), so that a backlog does not keep you from polling your broker.
    /// The next sweep continues. There is no limit by default.
    #[must_use]
    pub fn drain_limit(mut self, messages: usize) -> Self {
        self.drain_limit = messages.max(1);
        self
    }

    /// Stops the consumer when the token is cancelled. It finishes the messages that it has begun,
    /// and gives back those that it has only polled, so that the next process gets them at once.
    #[must_use]
    pub fn stop_with(mut self, token: CancellationToken) -> Self {
        self.stop = token;
        self
    }
}
