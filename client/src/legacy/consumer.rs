//! The consumer and its settings. Its other methods are in `calls.rs`.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::settings::{Mode, Settings};
use crate::{inbox::delivery::BATCH_LIMIT, workers::leases::Leases};

/// Processes each message in its own transaction.
///
/// A consumer has no connection. Create one for each inbox, share it or its clones between tasks, and
/// pass a connection to each call. It remembers which handlers are running, and which failures it
/// could not record.
///
/// [`process`](Self::process) takes a handler and does everything else.
/// [`begin`](Self::begin) gives you the transaction instead, and you commit it.
#[derive(Debug, Clone)]
pub struct Consumer(pub(super) Settings);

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
        Self(Settings::new(name.into(), Mode::Protocol))
    }

    /// Creates a consumer that processes each message once, in any order, and lets the broker drive
    /// the retries.
    ///
    /// Unlike with [`new`](Self::new), a redelivery retries a failed message at once, and an invalid
    /// message is an [`Error::InvalidMessage`](crate::Error::InvalidMessage).
    pub fn plain(name: impl Into<String>) -> Self {
        Self(Settings::new(name.into(), Mode::Plain))
    }

    /// Does the same as [`plain`](Self::plain) for a declared sequence, whose messages it processes
    /// in order. After each message, it drains the stored ones that have waited for it.
    ///
    /// Messages without a context have no place in the order, and are only deduplicated. If the
    /// sequence declares no types, use its name as the message type.
    pub fn sequence(name: impl Into<String>) -> Self {
        Self(Settings::new(name.into(), Mode::Sequence))
    }

    /// Sets the schema of the inbox. By default, the `search_path` decides. Name the schema if
    /// others can create objects in a schema of your `search_path`.
    #[must_use]
    pub fn in_schema(mut self, schema: impl Into<String>) -> Self {
        self.0.policy.schema = Some(schema.into());
        // Another schema is another inbox, so stop sharing workers and leases with the clones made so far.
        self.0.activities = Default::default();
        self.0.leases = Leases::with_polls_in_one_statement().into();
        self
    }

    /// Sets after how many failures a message becomes a dead letter. The inbox counts them, so
    /// this works with every broker, and starts again when an operator retries the message. The
    /// default is 10.
    #[must_use]
    pub fn give_up_after(mut self, failures: u32) -> Self {
        self.0.policy.retries.max_attempts = failures;
        self
    }

    /// Sets how long a message waits after its first failure until [`sweep`](Self::sweep) retries
    /// it. The time doubles with each failure, up to an hour, and jitter adds up to a quarter.
    /// The default is 10 seconds.
    #[must_use]
    pub fn retry_after(mut self, pause: Duration) -> Self {
        self.0.policy.retries.backoff = pause;
        self
    }

    /// Sets how long a handler may take. Its future is then dropped, and that is a failure. The server
    /// cancels a statement that has itself run for this time, so recording the failure can take as
    /// long again. There is no limit by default.
    #[must_use]
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.0.policy.timeout = Some(limit);
        self
    }

    /// Sets how long a polled message is reserved for this process. After a crash or a lost session,
    /// its context waits that long. A handler that is still running keeps its message beyond the
    /// lease, and a warning is logged. The default is 30 seconds.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.0.policy.lease = lease;
        self
    }

    /// Sets the longest wait between two polls of [`work`](Self::work) and
    /// [`sweep_until_stopped`](Self::sweep_until_stopped). The wait starts at 10 ms, and doubles while
    /// nothing is due. Lengthen it to let a serverless database sleep. The default is one second.
    #[must_use]
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.0.policy.poll_interval = interval;
        self
    }

    /// Sets how many stored messages one call of `sweep`, `sweep_batch`, `process` or `process_batch`
    /// takes at most (and at least one), so that a backlog does not keep you from polling your broker.
    /// The next sweep continues. There is no limit by default.
    #[must_use]
    pub fn drain_limit(mut self, messages: usize) -> Self {
        self.0.drain_limit = messages.max(1);
        self
    }

    /// Stops the consumer when the token is cancelled. It finishes the messages that it has begun,
    /// and gives back those that it has only polled, so that the next process gets them at once.
    #[must_use]
    pub fn stop_with(mut self, token: CancellationToken) -> Self {
        self.0.stop = token;
        self
    }

    /// Sets how long [`work`](Self::work) waits for its handlers after the stop. It then drops their
    /// futures, ends their sessions, and gives their messages back without using an attempt. Keep it
    /// below the time after which the process is killed, because that counts as a crash. There is no
    /// limit by default.
    #[must_use]
    pub fn shutdown_timeout(mut self, limit: Duration) -> Self {
        self.0.policy.shutdown_timeout = Some(limit);
        self
    }

    /// Sets how many messages may share a transaction in [`work`](Self::work), from 1 to 10,000. The
    /// handler still gets one at a time. Batches grow while they are fast, and shrink when they are
    /// slow or fail. After a failure, the handlers of the other messages run again. The default is 1.
    #[must_use]
    pub fn batch_size(mut self, messages: usize) -> Self {
        self.0.policy.batch_size = messages.clamp(1, BATCH_LIMIT);
        self
    }
}
