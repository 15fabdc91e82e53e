//! Stores messages for workers.

use std::slice;

use crate::{
    Connection, Consumer, Error, Message, Status,
    consumer::Kind,
    delivery::may_be_invalid,
    inbox::protocol::{self, BATCH_LIMIT},
};

impl Consumer {
    /// Deduplicates a message and stores it for [`work`](Self::work) or [`sweep`](Self::sweep).
    /// Returns `false` for a duplicate. Acknowledge the message in both cases.
    ///
    /// With arrival ordering, a context must have one feeder at a time, and a consumer uses either
    /// this or [`process`](Self::process).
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
        let connection = connection.driver();
        let batch: Vec<_> = messages.iter().map(|it| self.delivery(it)).collect();
        let mut parts: Vec<_> = batch.chunks(BATCH_LIMIT).rev().collect();
        let mut are_new = Vec::with_capacity(batch.len());
        while let Some(part) = parts.pop() {
            match self.autocommit(connection, protocol::put(self, part)).await {
                Ok(results) => are_new.extend(results),
                Err(error) if self.kind != Kind::Protocol || !may_be_invalid(error.sqlstate()) => {
                    return Err(error);
                }
                Err(error) if part.len() == 1 => {
                    let outcome = self.record(connection, part[0], error).await?;
                    are_new.push(outcome.status == Status::DeadLetter);
                }
                Err(_) => parts.extend(part.chunks(part.len().div_ceil(2)).rev()),
            }
        }
        self.wake.notify_one();
        Ok(are_new)
    }
}
