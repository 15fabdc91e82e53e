//! What only [`Consumer::plain`] and [`Consumer::sequence`] need. They pass the broker's messages to
//! the lower level, and drain the messages that those release.

use std::{collections::BTreeSet, sync::PoisonError, time::Duration};

use futures_util::future::BoxFuture;
use tracing::warn;

use crate::{
    consumer::{Consumer, Kind},
    delivery::{BATCH_LIMIT, Delivery, headers, identifier},
    driver::Driver,
    error::{Conflicts, Error},
    handler::handle,
    inbox::{
        call::{Call, Recorded},
        lower::{self as calls, Decision, Received},
        protocol::Scope,
    },
    message::{InstanceNumber, Message},
    outcome::{Outcome, Status, Work},
    protocol::{BATCH_SIZE, Protocol},
    run::{Failure, HandlerFuture, Level, Run},
};

impl Consumer {
    /// Creates a consumer that processes each message once, in any order, and lets the broker drive
    /// the retries.
    ///
    /// Unlike with [`new`](Self::new), a redelivery retries a failed message at once, and an invalid
    /// message is an [`Error::InvalidMessage`].
    pub fn plain(name: impl Into<String>) -> Self {
        Self {
            kind: Kind::Plain,
            sorts_batches: true,
            counts_conflicts: true,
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
            ..Self::plain(name)
        }
    }

    /// Returns the functions that get the messages of the broker.
    pub(crate) fn level<D: Driver>(&self) -> &'static dyn Level<D> {
        match self.kind {
            Kind::Protocol => &Protocol,
            Kind::Plain | Kind::Sequence => &Lower,
        }
    }

    /// Opens a transaction in which `inbox_next` hands out a stored message.
    pub(crate) async fn hand_out_next<'c, D: Driver>(
        &self,
        connection: &'c mut D,
        instance: Option<InstanceNumber>,
    ) -> Result<Option<(Work<'c, D>, Message<'static>)>, Error> {
        let mut work = Work::begin(connection).await?;
        let next = self
            .call(&mut work, calls::next(&self.name, instance))
            .await?;
        let Some(next) = next else {
            // The call may have changed what other messages wait for.
            work.commit().await?;
            return Ok(None);
        };
        work.outcome.released = next.released;
        Ok(Some((work, next.message)))
    }

    async fn claim<D: Driver>(
        &self,
        work: &mut Work<'_, D>,
        batch: &[&Delivery<'_, '_>],
    ) -> Result<Vec<Outcome>, Error> {
        let ids: Vec<&str> = batch.iter().map(|it| &*it.message.id).collect();
        let claimed = match *ids {
            [] => Vec::new(),
            [id] => vec![self.call(work, calls::claim(&self.name, id)).await?],
            _ => {
                self.call(work, calls::claim_batch(&self.name, &ids))
                    .await?
            }
        };
        let outcome = |is_claimed| Outcome::processed_or(is_claimed, Status::Duplicate);
        Ok(claimed.into_iter().map(outcome).collect())
    }

    async fn receive<D: Driver>(
        &self,
        work: &mut Work<'_, D>,
        batch: &[&Delivery<'_, '_>],
    ) -> Result<Vec<Outcome>, Error> {
        let received = match batch {
            [] => Vec::new(),
            [one] => vec![self.call(work, calls::receive(one.message)).await?],
            _ => {
                self.call(work, calls::receive_batch(&self.name, batch))
                    .await?
            }
        };
        for delivery in batch {
            self.check_type(work, &delivery.message.message_type)
                .await?;
        }
        Ok(received.into_iter().map(outcome_of).collect())
    }

    /// Fails if a message type belongs to another sequence. This consumer would never get the
    /// messages that the inbox stores.
    async fn check_type<D: Driver>(
        &self,
        work: &mut Work<'_, D>,
        message_type: &str,
    ) -> Result<(), Error> {
        let types = || self.types.lock().unwrap_or_else(PoisonError::into_inner);
        if types().contains(message_type) {
            return Ok(());
        }
        let sequence = self.call(work, calls::sequence_of(message_type)).await?;
        if sequence != self.name {
            return Err(Error::database(format!(
                "the message type \"{message_type}\" belongs to the sequence \"{sequence}\", and not to \"{}\"",
                self.name
            )));
        }
        types().insert(message_type.to_owned());
        Ok(())
    }

    async fn call<'t, D: Driver, T>(
        &'t self,
        work: &'t mut Work<'_, D>,
        call: Call<'t, T>,
    ) -> Result<T, Error> {
        let result = self.qualify(call).run(work.handle()).await;
        result.map_err(|it| self.classify(it))
    }

    /// Tells an invalid message from other errors. The consumer of [`Consumer::new`] leaves that to
    /// the inbox, so that no caller puts a message aside that the inbox could not store.
    pub(crate) fn classify(&self, error: Error) -> Error {
        let has_valid_name = (1..=512).contains(&self.name.len())
            && !self.name.contains('\0')
            && !self.name.starts_with('\u{1}');
        if self.kind != Kind::Protocol && has_valid_name && is_invalid(&error) {
            Error::InvalidMessage(error.into())
        } else {
            error
        }
    }
}

/// The id, type, context or position is too long, missing, not a text or not valid. A wrong setting
/// of the inbox raises other errors of class 22.
fn is_invalid(error: &Error) -> bool {
    matches!(
        error.sqlstate(),
        Some("22001" | "22004" | "22021" | "22023")
    )
}

/// `inbox_claim`, `inbox_receive` and `inbox_fail_attempt`. A redelivery wins over a stored message.
struct Lower;

impl<D: Driver> Level<D> for Lower {
    fn delivery<'a, 'm>(&self, consumer: &Consumer, message: &'a Message<'m>) -> Delivery<'a, 'm> {
        let context = message
            .context
            .as_deref()
            .filter(|_| consumer.kind == Kind::Sequence);
        let has_type = context.is_some() && !message.message_type.is_empty();
        Delivery {
            message,
            id: identifier(&message.id),
            context: context.map(identifier),
            message_type: has_type.then(|| identifier(&message.message_type)),
            position: context.and(message.position),
            headers: match context {
                Some(_) => headers(&message.headers),
                None => headers(&message.envelope()),
            },
            is_stored: false,
            is_leased: false,
        }
    }

    fn decide<'f>(
        &self,
        consumer: &'f Consumer,
        work: &'f mut Work<'_, D>,
        batch: &'f [&Delivery<'_, '_>],
    ) -> BoxFuture<'f, Result<Vec<Outcome>, Error>> {
        Box::pin(async move {
            // The batch is sorted by context.
            let (plain, ordered) = batch.split_at(batch.partition_point(|it| it.context.is_none()));
            let mut outcomes = consumer.claim(work, plain).await?;
            outcomes.extend(consumer.receive(work, ordered).await?);
            Ok(outcomes)
        })
    }

    fn record_failure<'f>(
        &self,
        consumer: &'f Consumer,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        failure: &'f Failure,
    ) -> BoxFuture<'f, Result<Option<Outcome>, Error>> {
        Box::pin(async move {
            let call = calls::fail_attempt(
                &consumer.name,
                delivery,
                &failure.text,
                consumer.retries_for(failure),
            );
            let result = consumer.qualify(call).autocommit(connection).await;
            Ok(match result.map_err(|it| consumer.classify(it))? {
                (Recorded::Retry, _) => None,
                (Recorded::Ignored, _) => Some(Outcome::new(Status::Duplicate)),
                // If a dead letter does not block its successors, it has released them.
                (Recorded::DeadLetter, released) => Some(Outcome {
                    released,
                    ..Outcome::dead_letter(&failure.text)
                }),
            })
        })
    }

    fn postpone<'f>(
        &self,
        consumer: &'f Consumer,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        delay: Duration,
    ) -> BoxFuture<'f, Result<Outcome, Error>> {
        Protocol.postpone(consumer, connection, delivery, delay)
    }

    fn set_aside<'f>(
        &self,
        _: &'f Consumer,
        _: &'f mut D,
        _: &'f Delivery<'_, '_>,
        error: Error,
    ) -> BoxFuture<'f, Result<Outcome, Error>> {
        Box::pin(async { Err(error) })
    }
}

fn outcome_of(received: Received) -> Outcome {
    Outcome {
        status: match received.decision {
            Decision::Process => Status::Processed,
            Decision::Buffered => Status::Buffered,
            Decision::Rejected => Status::Rejected,
            // The others need a message without a context, or a call that does not wait.
            _ => Status::Duplicate,
        },
        reason: received.reason,
        released: received.instance.filter(|_| received.released),
    }
}

impl<'m, D, F> Run<'_, D, F>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    /// Processes the released messages of an instance one by one. `inbox_next` needs no round trip
    /// for a lease, and says whether another message is ready.
    pub(crate) async fn drain(&mut self, instance: InstanceNumber) {
        for _ in 0..self.consumer.drain_limit {
            if self.consumer.stop.is_cancelled() {
                break;
            }
            match self.drain_one(instance).await {
                Ok(true) => {}
                result => return self.log_drain(result.err()),
            }
        }
    }

    /// Returns whether another message may be ready.
    async fn drain_one(&mut self, instance: InstanceNumber) -> Result<bool, Error> {
        let consumer = self.consumer;
        let mut conflicts = Conflicts::new();
        loop {
            let (work, message) = match consumer
                .hand_out_next(self.connection, Some(instance))
                .await
            {
                Ok(Some(next)) => next,
                Ok(None) => return Ok(false),
                Err(error) if conflicts.may_retry(&error).await => continue,
                Err(error) => return Err(error),
            };
            let delivery = self.level.delivery(consumer, &message);
            return match handle(consumer, work, &mut self.handler, &[&delivery]).await {
                Ok(outcome) => {
                    consumer.log(&delivery, Ok(&outcome), None);
                    Ok(outcome.released.is_some())
                }
                // The message is ready again, and so it comes next.
                Err(error) if conflicts.may_retry(&error).await => continue,
                Err(error) => match self.record(&delivery, error).await {
                    Err(error) if !error.is_stored() => Err(error),
                    // A postponement that was ignored leaves the message ready.
                    Ok(outcome) => Ok(outcome.status != Status::NotTaken),
                    Err(_) => Ok(true),
                },
            };
        }
    }

    /// Processes the messages that a batch has released, in batches.
    pub(crate) async fn drain_contexts(
        mut self,
        batch: &[Delivery<'_, 'm>],
        results: &[Result<Outcome, Error>],
    ) {
        let released: BTreeSet<&str> = batch
            .iter()
            .zip(results)
            .filter_map(|(it, result)| result.as_ref().ok()?.released.and(it.context.as_deref()))
            .collect();
        self.level = &Protocol;
        for contexts in Vec::from_iter(released).chunks(BATCH_LIMIT) {
            match self.sweep(BATCH_SIZE, Scope::Contexts(contexts)).await {
                Ok(swept) if swept.more => break,
                swept => self.log_drain(swept.err()),
            }
        }
    }

    /// The caller's own messages are committed, so a failed drain is not its error.
    fn log_drain(&self, error: Option<Error>) {
        if let Some(error) = error {
            let (consumer, sqlstate) = (&*self.consumer.name, error.sqlstate());
            warn!(consumer, sqlstate, "released messages are left to a sweep");
        }
    }
}
