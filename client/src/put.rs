//! Stores messages for workers.

use std::slice;

use crate::{
    consumer::{Consumer, Kind},
    delivery::BATCH_LIMIT,
    driver::{Connection, Driver},
    error::Error,
    inbox::protocol::put_all,
    lost::leave_demoted,
    message::Message,
    outcome::Status,
    run::Failure,
};

impl Consumer {
    /// Deduplicates a message and stores it for [`work`](Self::work) or [`sweep`](Self::sweep).
    /// Returns `false` for a duplicate. Acknowledge the message in both cases.
    ///
    /// With arrival ordering, a context must have one feeder at a time.
    ///
    /// # Errors
    ///
    /// See [`Error`]. The message may have been stored, and it is safe to put it again.
    pub async fn put<C, P>(&self, connection: &mut C, message: &Message<'_>) -> Result<bool, Error>
    where
        C: Connection<P>,
    {
        Ok(self.put_batch(connection, slice::from_ref(message)).await?[0])
    }

    /// Does the same as [`put`](Self::put) for many messages, with one statement. Returns a value
    /// for each one, in the same order.
    ///
    /// # Errors
    ///
    /// See [`Error`]. Messages may have been stored, and it is safe to put the whole batch again.
    pub async fn put_batch<C, P>(
        &self,
        connection: &mut C,
        messages: &[Message<'_>],
    ) -> Result<Vec<bool>, Error>
    where
        C: Connection<P>,
    {
        let result = self.store_all(connection.driver(), messages).await;
        leave_demoted(connection, result.as_ref().err()).await;
        result
    }

    async fn store_all<D: Driver>(
        &self,
        connection: &mut D,
        messages: &[Message<'_>],
    ) -> Result<Vec<bool>, Error> {
        let level = self.level();
        let deliveries: Vec<_> = messages.iter().map(|it| level.delivery(self, it)).collect();
        let batch = Vec::from_iter(&deliveries);
        let mut parts: Vec<_> = batch.chunks(BATCH_LIMIT).rev().collect();
        let mut are_new = Vec::with_capacity(batch.len());
        while let Some(part) = parts.pop() {
            match self
                .qualify(put_all(&self.name, part))
                .autocommit(connection)
                .await
            {
                Ok(results) => are_new.extend(results),
                Err(error) if self.kind != Kind::Protocol || !may_be_invalid(&error) => {
                    return Err(self.classify(error));
                }
                Err(error) if part.len() == 1 => {
                    let failure = Failure::new(&error.to_string());
                    let outcome = self
                        .record_failure(level, connection, part[0], failure)
                        .await?;
                    self.log(part[0], outcome.as_ref().ok_or(&error), error.sqlstate());
                    are_new.push(outcome.is_none_or(|it| it.status == Status::DeadLetter));
                }
                Err(_) => parts.extend(part.chunks(part.len().div_ceil(2)).rev()),
            }
        }
        self.wake.notify_one();
        Ok(are_new)
    }
}

/// A wrong configuration raises these errors too. `inbox_record_failure` tells the two apart.
fn may_be_invalid(error: &Error) -> bool {
    error
        .sqlstate()
        .is_some_and(|it| it.starts_with("22") || it == "42704")
}
