//! Passes messages to the SQL functions that decide about them.

use std::sync::PoisonError;

use crate::{
    Consumer, Error, Message, Outcome, Status, Work,
    consumer::Kind,
    driver::Driver,
    inbox::{
        self, Call,
        protocol::{self, BATCH_LIMIT, Recorded},
    },
};

/// The inbox gets no more characters of an error's text.
const LONGEST_ERROR: usize = 8_000;

/// A message from the broker or from a poll.
#[derive(Clone, Copy)]
pub(crate) struct Delivery<'a, 'm> {
    pub(crate) message: &'a Message<'m>,
    /// The context by which the inbox orders it. A plain consumer has none.
    pub(crate) context: Option<&'a str>,
    /// Whether it goes through `inbox_take`, where a stored row decides. With `inbox_claim` and
    /// `inbox_receive`, a redelivery wins.
    pub(crate) uses_take: bool,
}

/// The id, type, context or position is too long, missing, not a text or not valid. A wrong setting
/// of the inbox raises other errors of class 22.
fn is_invalid(sqlstate: Option<&str>) -> bool {
    matches!(sqlstate, Some("22001" | "22004" | "22021" | "22023"))
}

/// An undeclared type and an undeclared sequence share 42704. `inbox_record_failure` tells them apart.
pub(crate) fn may_be_invalid(sqlstate: Option<&str>) -> bool {
    is_invalid(sqlstate) || sqlstate == Some("42704")
}

impl Consumer {
    pub(crate) fn delivery<'a, 'm>(&self, message: &'a Message<'m>) -> Delivery<'a, 'm> {
        Delivery {
            message,
            context: message
                .context
                .as_deref()
                .filter(|_| self.kind != Kind::Plain),
            uses_take: self.kind == Kind::Protocol,
        }
    }

    /// Opens a transaction and asks the inbox about each message. All have the same source.
    pub(crate) async fn open<'c, D: Driver>(
        &self,
        connection: &'c mut D,
        batch: &[Delivery<'_, '_>],
    ) -> Result<(Work<'c, D>, Vec<Outcome>), Error> {
        let mut work = Work::begin(connection).await?;
        let mut outcomes = Vec::with_capacity(batch.len());
        for part in batch.chunks(BATCH_LIMIT) {
            if part[0].uses_take {
                outcomes.extend(self.take(&mut work, part).await?);
            } else {
                // Such a batch is sorted by context.
                let (plain, ordered) =
                    part.split_at(part.partition_point(|it| it.context.is_none()));
                outcomes.extend(self.claim(&mut work, plain).await?);
                outcomes.extend(self.receive(&mut work, ordered).await?);
            }
        }
        Ok((work, outcomes))
    }

    pub(crate) async fn take<D: Driver>(
        &self,
        work: &mut Work<'_, D>,
        batch: &[Delivery<'_, '_>],
    ) -> Result<Vec<Outcome>, Error> {
        work.check = protocol::done(self);
        let taken = self.call(work, protocol::take(self, batch)).await?;
        Ok(taken.into_iter().map(Outcome::of_take).collect())
    }

    async fn claim<D: Driver>(
        &self,
        work: &mut Work<'_, D>,
        batch: &[Delivery<'_, '_>],
    ) -> Result<Vec<Outcome>, Error> {
        let ids: Vec<&str> = batch.iter().map(|it| &*it.message.id).collect();
        let claimed = match *ids {
            [] => Vec::new(),
            [id] => vec![self.call(work, inbox::claim(&self.name, id)).await?],
            _ => {
                self.call(work, inbox::claim_batch(&self.name, &ids))
                    .await?
            }
        };
        Ok(claimed.into_iter().map(Outcome::of_claim).collect())
    }

    async fn receive<D: Driver>(
        &self,
        work: &mut Work<'_, D>,
        batch: &[Delivery<'_, '_>],
    ) -> Result<Vec<Outcome>, Error> {
        let received = match batch {
            [] => Vec::new(),
            [one] => vec![self.call(work, inbox::receive(one.message)).await?],
            _ => {
                self.call(work, protocol::receive_batch(self, batch))
                    .await?
            }
        };
        for delivery in batch {
            self.check_type(work, &delivery.message.message_type)
                .await?;
        }
        Ok(received.into_iter().map(Outcome::of_received).collect())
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
        let sequence = self.call(work, inbox::sequence_of(message_type)).await?;
        if sequence != self.name {
            return Err(Error::database(format!(
                "the message type \"{message_type}\" belongs to the sequence \"{sequence}\", and not to \"{}\"",
                self.name
            )));
        }
        types().insert(message_type.to_owned());
        Ok(())
    }

    /// Lets the inbox count a failure. Returns `None` if it will retry the message.
    pub(crate) async fn record_failure<D: Driver>(
        &self,
        connection: &mut D,
        delivery: Delivery<'_, '_>,
        error: &str,
        sqlstate: Option<&str>,
    ) -> Result<Option<Outcome>, Error> {
        let error: String = error.chars().take(LONGEST_ERROR).collect();
        let call = protocol::record_failure(self, delivery, &error, sqlstate);
        let (recorded, instance) = self.autocommit(connection, call).await?;
        Ok(match recorded {
            Recorded::Retry => None,
            Recorded::Ignored if delivery.uses_take => Some(Outcome::new(Status::NotTaken)),
            Recorded::Ignored => Some(Outcome::new(Status::Duplicate)),
            Recorded::DeadLetter => Some(Outcome {
                status: Status::DeadLetter,
                reason: Some(error),
                // If a dead letter does not block its successors, it has released them.
                released: instance,
            }),
        })
    }

    pub(crate) async fn call<'t, D: Driver, T>(
        &'t self,
        work: &'t mut Work<'_, D>,
        call: Call<'t, T>,
    ) -> Result<T, Error> {
        let call = call.in_schema(self.schema.as_deref());
        call.run(work.handle())
            .await
            .map_err(|it| self.classify(it))
    }

    pub(crate) async fn autocommit<'t, D: Driver, T>(
        &'t self,
        connection: &mut D,
        call: Call<'t, T>,
    ) -> Result<T, Error> {
        let call = call.in_schema(self.schema.as_deref());
        call.autocommit(connection)
            .await
            .map_err(|it| self.classify(it))
    }

    /// Tells an invalid message from other errors. The consumer of [`Consumer::new`] leaves that to
    /// the inbox, so that no caller puts a message aside that the inbox could not store.
    fn classify(&self, error: Error) -> Error {
        let has_valid_name = (1..=512).contains(&self.name.len())
            && !self.name.contains('\0')
            && !self.name.starts_with('\u{1}');
        if self.kind != Kind::Protocol && has_valid_name && is_invalid(error.sqlstate()) {
            Error::InvalidMessage(error.into())
        } else {
            error
        }
    }
}
