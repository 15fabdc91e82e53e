//! Feeds a consumer from Kafka. This needs the feature `kafka`.
//!
//! ```no_run
//! # use sequential_inbox_client::{consumer::{Consumer, Pool}, kafka::{ClientConfig, Error, Kafka}};
//! # async fn example(orders: Consumer<impl Pool>) -> Result<(), Error> {
//! let mut config = ClientConfig::new();
//! config.set("bootstrap.servers", "localhost:9092").set("group.id", "shop");
//! Kafka::new(&config, ["orders"]).run(&orders, tokio::signal::ctrl_c()).await
//! # }
//! ```

use std::{
    fmt,
    future::{Ready, pending, ready},
    pin::pin,
    thread,
    time::Duration,
};

use futures_util::{
    StreamExt,
    future::{join, join3, select},
};
pub use rdkafka::ClientConfig;
use rdkafka::{
    consumer::{Consumer as _, ConsumerContext, DefaultConsumerContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::BorrowedMessage,
};
use tokio::{sync::oneshot, time};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::{advice::advice_for, context::Client, offsets::Offsets, watch::Watch};
use crate::{
    consumer::{
        Consumer, Isolation, Pool,
        dispatch::{Dispatcher, PAUSE},
    },
    deadline::DEADLINE,
    error::HandlerError,
    message::Message,
    processing::policy::Policy,
};

mod advice;
mod context;
mod offsets;
mod record;
mod settings;
mod watch;

/// Why [`Kafka::run`] has ended before its shutdown.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting would lose messages, or process some that were never sent.
    #[error("remove the Kafka setting {name}: {reason}")]
    Refused {
        /// The setting's name.
        name: &'static str,
        /// What would go wrong.
        reason: &'static str,
    },

    /// The configuration is invalid or names no broker, or librdkafka has met an error from which it cannot recover.
    #[error(transparent)]
    Kafka(#[from] KafkaError),

    /// The [workers](Consumer::work) have stopped.
    #[error(transparent)]
    Workers(#[from] crate::Error),
}

/// Reads topics, passes their records to a consumer, and runs its workers.
///
/// A message's id is the record's last header `id`, its context is the Kafka key, and its type is the topic's name. The
/// added header `kafka_record` has its topic, partition and offset. A record without an id becomes a dead letter.
pub struct Kafka<I = fn(&mut Message<'_>) -> Ready<Result<(), HandlerError>>> {
    config: ClientConfig,
    topics: Vec<String>,
    identify: I,
}

impl Kafka {
    /// The configuration needs `bootstrap.servers` and `group.id`. A new group starts at the oldest record, unless you
    /// set `auto.offset.reset`. For TLS, add `rdkafka` with its feature `ssl` to your dependencies.
    #[must_use]
    pub fn new(config: &ClientConfig, topics: impl IntoIterator<Item: Into<String>>) -> Self {
        Self {
            config: config.clone(),
            topics: topics.into_iter().map(Into::into).collect(),
            identify: |_| ready(Ok(())),
        }
    }
}

impl<I: AsyncFn(&mut Message<'_>) -> Result<(), HandlerError>> Kafka<I> {
    /// Sets a function that can change the id, context, type and position of each message. For a plain consumer, it
    /// must drop the context. Changes to other fields are ignored.
    ///
    /// ```no_run
    /// # use sequential_inbox_client::kafka::{ClientConfig, Kafka};
    /// # fn example() {
    /// #[derive(serde::Deserialize)]
    /// struct Event {
    ///     id: String,
    /// }
    ///
    /// let kafka = Kafka::new(&ClientConfig::new(), ["orders"]).identify(async |message| {
    ///     message.id = message.parse::<Event>()?.id.into();
    ///     Ok(())
    /// });
    /// # drop(kafka);
    /// # }
    /// ```
    ///
    /// If it returns [`Permanent`](crate::Permanent), as [`Message::parse`] does, or an error of serde_json or of the
    /// standard library's parsers for UTF-8 and numbers, the record becomes a dead letter without an id. Any other
    /// error or a panic may pass, as when a schema registry is down, so the record is repeated, and later ones wait.
    /// While one call outlives the consumer's [`lease`](Consumer::lease), [`is_alive`](Consumer::is_alive) is `false`.
    #[must_use]
    pub fn identify<J>(self, identify: J) -> Kafka<J>
    where
        J: AsyncFn(&mut Message<'_>) -> Result<(), HandlerError>,
    {
        Kafka {
            config: self.config,
            topics: self.topics,
            identify,
        }
    }

    /// Processes the records, and acknowledges each poll when the inbox has it and all earlier ones. It also runs as
    /// many [workers](Consumer::work) as the consumer's `concurrency`. It outlasts outages of Kafka and of the database.
    ///
    /// With a [`concurrency`](Consumer::concurrency) above 1, it reads on while earlier messages run, so a slow message
    /// holds back only those with its context or its id. Otherwise, and at SERIALIZABLE, it finishes each poll first.
    ///
    /// When `shutdown` completes, the running handlers finish, but take at most the consumer's
    /// [`shutdown_timeout`](Consumer::shutdown_timeout). Kafka redelivers the polls that are unfinished.
    ///
    /// # Errors
    ///
    /// A setting is refused, Kafka reports a fatal error, or the workers stop.
    pub async fn run<P: Pool>(
        &self,
        consumer: &Consumer<P>,
        shutdown: impl Future,
    ) -> Result<(), Error> {
        self.run_with_context(DefaultConsumerContext, consumer, shutdown)
            .await
    }

    /// Does the same as [`run`](Self::run), with rdkafka's callbacks for the tokens of OAUTHBEARER, and for statistics,
    /// logs, errors and commits. **Those for rebalances are never called.** OAUTHBEARER needs rdkafka's feature `ssl`.
    ///
    /// # Errors
    ///
    /// Those of `run`.
    pub async fn run_with_context<P: Pool>(
        &self,
        context: impl ConsumerContext + 'static,
        consumer: &Consumer<P>,
        shutdown: impl Future,
    ) -> Result<(), Error> {
        let config = settings::complete(&self.config)?;
        let kafka = context::connect(config, context, &consumer.policy.name)?;
        kafka.subscribe(&Vec::from_iter(self.topics.iter().map(String::as_str)))?;

        // When one of the three ends, it stops the others.
        let stop = CancellationToken::new();
        let receiving = async {
            let result = self.receive(&kafka, consumer, &stop).await;
            close(kafka).await;
            result
        };
        let working = async {
            let _guard = stop.clone().drop_guard();
            let workers = consumer.policy.concurrency;
            consumer.work(workers, stop.cancelled()).await
        };
        let waiting = async {
            let _guard = stop.clone().drop_guard();
            stop.run_until_cancelled(shutdown).await;
            info!(consumer = consumer.policy.name, "stopping");
        };
        let (received, worked, ()) = join3(receiving, working, waiting).await;
        Ok(received.map(|()| worked)??)
    }

    async fn receive<P: Pool>(
        &self,
        kafka: &Client<impl ConsumerContext + 'static>,
        consumer: &Consumer<P>,
        stop: &CancellationToken,
    ) -> KafkaResult<()> {
        let policy = &consumer.policy;
        // Other consumers keep the order between keys too.
        let reads_on = policy.concurrency > 1 && policy.isolation != Some(Isolation::Serializable);
        let dispatcher = reads_on.then(|| Dispatcher::new(consumer, stop, warn_of_repeat));
        // An error of Kafka must outlive the running handlers, also if the shutdown timeout ends them.
        let mut result = Ok(());
        let reading = async {
            let _guard = stop.clone().drop_guard();
            result = self
                .read(kafka, consumer, dispatcher.as_deref(), stop)
                .await;
        };
        let dispatching = async {
            if let Some(dispatcher) = &dispatcher {
                dispatcher.run(|it| it.store(kafka)).await;
            }
        };
        until_shutdown_timeout(policy, stop, join(reading, dispatching)).await;
        result
    }

    /// Passes each poll to the dispatcher. Without one, it finishes each poll before it reads the next.
    async fn read<P: Pool>(
        &self,
        kafka: &Client<impl ConsumerContext + 'static>,
        consumer: &Consumer<P>,
        dispatcher: Option<&Dispatcher<P, Offsets>>,
        stop: &CancellationToken,
    ) -> KafkaResult<()> {
        let watch = Watch::start(&consumer.policy, &consumer.shared.identifying);
        // A poll fills a list or a batch, but never waits for more records.
        let poll_size = consumer.policy.batch_size.max(100);
        let mut polls = kafka.stream().ready_chunks(poll_size);
        while let Some(Some(poll)) = stop.run_until_cancelled(polls.next()).await {
            let records = without_errors(poll)?;
            let mut rest = &records[..];
            while !rest.is_empty() && !stop.is_cancelled() {
                let (messages, delay) = self.identify_first(rest, &consumer.policy, &watch).await;
                let offsets = Offsets::of(&rest[..messages.len()]);
                rest = &rest[messages.len()..];
                match dispatcher {
                    _ if messages.is_empty() => {}
                    Some(dispatcher) => dispatcher.add_poll(&messages, offsets),
                    None if deliver(&messages, consumer, stop).await => offsets.store(kafka),
                    None => {}
                }
                if let Some(delay) = delay {
                    stop.run_until_cancelled(time::sleep(delay)).await;
                }
            }
            drop(records);
            if let Some(dispatcher) = dispatcher {
                stop.run_until_cancelled(dispatcher.wait_for_room()).await;
            }
        }
        Ok(())
    }

    /// Returns the messages up to the first record for which `identify` fails, and the delay before its next try.
    async fn identify_first<'r>(
        &self,
        records: &'r [BorrowedMessage<'_>],
        policy: &Policy,
        watch: &Watch<'_>,
    ) -> (Vec<Message<'r>>, Option<Duration>) {
        let mut messages = Vec::new();
        for record in records {
            let identifying = record::identified(record, &self.identify, &policy.name);
            match watch.during(record::place(record), identifying).await {
                Ok(message) => messages.push(message),
                Err(delay) => return (messages, Some(delay)),
            }
        }
        (messages, None)
    }
}

/// Repeats until the inbox has all messages. Returns `false` if the stop comes first.
async fn deliver<P: Pool>(
    messages: &[Message<'_>],
    consumer: &Consumer<P>,
    stop: &CancellationToken,
) -> bool {
    while let Err(error) = consumer.process_batch(messages).await {
        warn_of_repeat(&consumer.policy, &error);
        if stop.run_until_cancelled(time::sleep(PAUSE)).await.is_none() {
            return false;
        }
    }
    true
}

fn warn_of_repeat(policy: &Policy, error: &crate::Error) {
    let (consumer, sqlstate) = (&*policy.name, error.sqlstate());
    // Only the server's texts can quote a payload.
    let reason = sqlstate.is_none().then(|| error.to_string());
    let advice = sqlstate.and_then(advice_for);
    warn!(
        consumer,
        sqlstate, reason, advice, "the records will be repeated"
    );
}

/// Hides the configuration, which can have a password.
impl<I> fmt::Debug for Kafka<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kafka")
            .field("topics", &self.topics)
            .finish_non_exhaustive()
    }
}

/// Leaves out the errors from which librdkafka recovers by itself. The context has logged them.
fn without_errors(
    poll: Vec<KafkaResult<BorrowedMessage<'_>>>,
) -> KafkaResult<Vec<BorrowedMessage<'_>>> {
    let mut records = Vec::new();
    for received in poll {
        match received {
            Ok(record) => records.push(record),
            Err(error @ KafkaError::MessageConsumptionFatal(_)) => return Err(error),
            // With `auto.offset.reset=error`, librdkafka never fetches that partition again.
            Err(error @ KafkaError::MessageConsumption(RDKafkaErrorCode::AutoOffsetReset)) => {
                warn!(
                    "a partition has no valid offset: compare the group's offsets with the partitions' first ones"
                );
                return Err(error);
            }
            Err(_) => {}
        }
    }
    Ok(records)
}

/// Drops the loop if it outlasts the stop by the `shutdown_timeout`.
async fn until_shutdown_timeout(policy: &Policy, stop: &CancellationToken, polling: impl Future) {
    let deadline = async {
        stop.cancelled().await;
        match policy.shutdown_timeout {
            Some(limit) => time::sleep(limit).await,
            None => pending().await,
        }
        let consumer = &*policy.name;
        warn!(consumer, "a poll was cancelled at the shutdown timeout");
    };
    select(pin!(polling), pin!(deadline)).await;
}

/// Commits the stored offsets, and leaves the group. That blocks a thread, and without a broker it lasts for the
/// group's session timeout. The runtime would wait for `spawn_blocking` before it lets the process end.
async fn close(kafka: Client<impl ConsumerContext + 'static>) {
    let (is_open, closed) = oneshot::channel::<()>();
    // If there is no thread to be had, this one drops both.
    _ = thread::Builder::new().spawn(move || drop((kafka, is_open)));
    if time::timeout(DEADLINE, closed).await.is_err() {
        warn!("Kafka has not answered in time, and will redeliver the last records");
    }
}
