//! The consumer: one message, one transaction.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{
    Begun, Connection, Error, InstanceNumber, Message, Outcome, Status, Work,
    driver::Driver,
    inbox::{
        self,
        protocol::{self, Scope},
    },
};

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
/// A consumer has no connection. Share it between tasks, and pass a connection to each call.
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
            schema: None,
            give_up_after: 10,
            retry_after: Duration::from_secs(10),
            timeout: None,
            lease: Duration::from_secs(30),
            poll_interval: Duration::from_secs(1),
            drain_limit: usize::MAX,
            stop: CancellationToken::new(),
            wake: Arc::default(),
        }
    }

    /// Creates a consumer that processes each message once, in any order, and lets the broker drive
    /// the retries.
    ///
    /// Unlike with [`new`](Self::new), a redelivery retries a failed message at once, and an invalid
    /// message is an [`Error::InvalidMessage`].
    pub fn plain(name: impl Into<String>) -> Self {
        Self {
            kind: Kind::Plain,
            ..Self::new(name)
        }
    }

    /// Does the same as [`plain`](Self::plain) for a declared sequence, whose messages it processes
    /// in order. After each message, it drains the stored ones that have waited for it.
    ///
    /// Messages without a context have no place in the order, and are only deduplicated. If the
    /// sequence declares no types, use its name as the message type.
    pub fn sequence(name: impl Into<String>) -> Self {
        Self {
            kind: Kind::Sequence,
            ..Self::new(name)
        }
    }

    /// Sets the schema of the inbox. By default, the `search_path` decides. Name the schema if
    /// others can create objects in a schema of your `search_path`.
    #[must_use]
    pub fn in_schema(mut self, schema: impl Into<String>) -> Self {
        self.schema = Some(schema.into());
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

    /// Sets how long a handler may take. The server also cancels each of its statements after this
    /// time. There is no limit by default. A limit costs a round trip for each message.
    #[must_use]
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout = Some(limit);
        self
    }

    /// Sets how long a polled message is reserved for this process. After a crash or a lost session,
    /// its context waits that long. A handler that is still running keeps its message beyond the
    /// lease. The default is 30 seconds.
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

    /// Stops the consumer when the token is cancelled. It finishes the messages that it has begun
    /// and takes no more stored messages. The next process gets the others.
    #[must_use]
    pub fn stop_with(mut self, token: CancellationToken) -> Self {
        self.stop = token;
        self
    }

    /// Opens a transaction and claims or receives the message in it.
    ///
    /// Returns the open transaction if it is your turn to process the message. In all other cases
    /// it has committed already, and you can acknowledge the message.
    ///
    /// ```no_run
    /// use sequential_inbox_client::{Begun, Consumer, Message, Outcome};
    ///
    /// # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let billing = Consumer::plain("billing");
    /// let message = Message::new("order.placed", "evt-7", b"{}");
    ///
    /// if let Begun::Work(work) = billing.begin(&mut client, &message).await? {
    ///     work.execute("UPDATE account SET balance = balance - 10", &[]).await?;
    ///     work.commit().await?;
    /// }
    /// // Acknowledge the message here.
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If your code fails, the transaction rolls back. Call [`fail`](Self::fail) then, or let the
    /// broker deliver the message again.
    ///
    /// # Errors
    ///
    /// See [`Error`]. Do not acknowledge the message.
    pub async fn begin<'c, C, P>(
        &self,
        connection: &'c mut C,
        message: &Message<'_>,
    ) -> Result<Begun<'c, C::Driver>, Error>
    where
        C: Connection<P>,
    {
        let (mut work, outcomes) = self
            .open(connection.driver(), &[self.delivery(message)])
            .await?;
        work.outcome = outcomes[0].clone();
        Ok(match work.outcome.status {
            Status::Processed => Begun::Work(work),
            _ => Begun::Done(work.commit().await?),
        })
    }

    /// Opens a transaction and takes the next stored message of this consumer: one that was
    /// released, one that is due after a failure, or one that an operator retries. Returns `None`
    /// if there is none.
    ///
    /// With an instance, only its messages are considered. Pass [`Outcome::released`] to process
    /// what your message has released.
    ///
    /// ```no_run
    /// use sequential_inbox_client::Consumer;
    ///
    /// # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let orders = Consumer::sequence("orders");
    /// while let Some((work, message)) = orders.next(&mut client, None).await? {
    ///     work.execute("INSERT INTO shipment VALUES ($1)", &[&message.id]).await?;
    ///     work.commit().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If your code fails, call [`fail`](Self::fail). Otherwise the failure is not recorded.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn next<'c, C, P>(
        &self,
        connection: &'c mut C,
        instance: Option<InstanceNumber>,
    ) -> Result<Option<(Work<'c, C::Driver>, Message<'static>)>, Error>
    where
        C: Connection<P>,
    {
        if self.kind == Kind::Protocol && instance.is_none() {
            return self.next_polled(connection.driver()).await;
        }
        let mut work = Work::begin(connection.driver()).await?;
        let next = self
            .call(&mut work, inbox::next(&self.name, instance))
            .await?;
        let Some(next) = next else {
            // The call may have changed what other messages wait for.
            work.commit().await?;
            return Ok(None);
        };
        work.outcome.released = next.released;
        Ok(Some((work, next.message)))
    }

    /// Polls in the transaction of the handler, so that a dropped [`Work`] leaves no lease behind.
    async fn next_polled<'c, D: Driver>(
        &self,
        connection: &'c mut D,
    ) -> Result<Option<(Work<'c, D>, Message<'static>)>, Error> {
        let mut work = Work::begin(connection).await?;
        while let Some(polled) = protocol::poll(self, 1, Scope::All)
            .run(work.handle())
            .await?
            .pop()
        {
            if self.take(&mut work, &[polled.delivery()]).await?[0].status == Status::Processed {
                return Ok(Some((work, polled.message)));
            }
        }
        work.commit().await?;
        Ok(None)
    }

    /// Records that a message has failed, with its payload. Call it after the transaction has been
    /// rolled back.
    ///
    /// Returns `None` if the message will be retried. If it is now a dead letter, or if somebody
    /// else has processed it, returns the outcome, and you can acknowledge the message.
    ///
    /// ```no_run
    /// # use sequential_inbox_client::{Consumer, Message};
    /// # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// # let (billing, message) = (Consumer::plain("billing"), Message::new("a", "b", b"c"));
    /// if billing.fail(&mut client, &message, "the bank is closed").await?.is_some() {
    ///     // Acknowledge the message.
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`Error`]. The failure is not recorded.
    pub async fn fail<C, P>(
        &self,
        connection: &mut C,
        message: &Message<'_>,
        error: &str,
    ) -> Result<Option<Outcome>, Error>
    where
        C: Connection<P>,
    {
        self.record_failure(connection.driver(), self.delivery(message), error, None)
            .await
    }
}
