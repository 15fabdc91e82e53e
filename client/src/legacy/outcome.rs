//! The open transaction of a message, and its outcome.

use std::{
    fmt,
    ops::{Deref, DerefMut},
};

use crate::{
    driver::Driver, error::Error, message::InstanceNumber, processing::transaction::Transaction,
};

/// What `Consumer::begin` returns.
#[must_use]
#[derive(Debug)]
pub enum Begun<'c, D: Driver> {
    /// Process the message in this transaction, and commit it.
    Work(Work<'c, D>),
    /// There is nothing to do. Acknowledge the message.
    Done(Outcome),
}

/// An open transaction in which a message is processed. It rolls back when it is dropped.
///
/// It dereferences to the driver's transaction. With tokio-postgres, call `work.execute(…)`. With
/// sqlx, pass `&mut **work` to `execute`.
#[must_use = "the transaction rolls back when it is dropped"]
pub struct Work<'c, D: Driver> {
    pub(super) transaction: Transaction<'c, D>,
    pub(super) outcome: Outcome,
}

impl<D: Driver> Work<'_, D> {
    /// Commits. Acknowledge the message only after this has returned an outcome.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]: the server has rolled back, for example because an earlier statement
    /// has failed. [`Error::CommitUnknown`]: see there.
    pub async fn commit(self) -> Result<Outcome, Error> {
        self.transaction.commit().await?;
        Ok(self.outcome)
    }
}

impl<'c, D: Driver> Deref for Work<'c, D> {
    type Target = D::Transaction<'c>;

    fn deref(&self) -> &Self::Target {
        &self.transaction.inner
    }
}

impl<D: Driver> DerefMut for Work<'_, D> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.transaction.inner
    }
}

impl<D: Driver> fmt::Debug for Work<'_, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work")
            .field("outcome", &self.outcome)
            .finish_non_exhaustive()
    }
}

/// The result for a message. It exists only after the commit, so you can acknowledge the message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// Whether the message was processed, stored or neither.
    pub status: Status,
    /// Why the message waits or is a dead letter, in words.
    pub reason: Option<String>,
    /// The message's sequence instance, if it has stored messages that can now run. After `Consumer::begin`, pass it to
    /// `Consumer::next` to get them. The methods that take a handler process them by themselves.
    pub released: Option<InstanceNumber>,
}

impl Outcome {
    pub(super) fn new(status: Status) -> Self {
        Self {
            status,
            reason: None,
            released: None,
        }
    }

    pub(super) fn dead_letter(reason: &str) -> Self {
        Self {
            reason: Some(reason.to_owned()),
            ..Self::new(Status::DeadLetter)
        }
    }

    /// Returns `Processed` if `is_turn` says that the handler must run now, and else `otherwise`.
    pub(super) fn processed_or(is_turn: bool, otherwise: Status) -> Self {
        Self::new(if is_turn {
            Status::Processed
        } else {
            otherwise
        })
    }
}

/// The status of a message after the commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Status {
    /// This delivery has been processed.
    Processed,
    /// An earlier delivery was processed, or waits.
    Duplicate,
    /// The message waits for its predecessors. The inbox has stored it.
    Buffered,
    /// The message can never be processed in order. It is a dead letter.
    Rejected,
    /// The message has failed too often, or is invalid. It is a dead letter.
    DeadLetter,
    /// The message is a duplicate, or the inbox has stored it.
    /// `Consumer::new` reports this for `Duplicate`, `Buffered` and `Rejected`.
    NotTaken,
    /// The inbox has stored the message for later, without using an attempt: the handler has
    /// [postponed](crate::Message::postponed) it, or its take has failed, as at a timeout.
    Postponed,
}

/// How many stored messages a call has taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Swept {
    /// Messages that were processed.
    pub processed: usize,
    /// Messages whose handler failed. The inbox retries them, or they are dead letters.
    pub failed: usize,
    /// Whether the call has reached `Consumer::drain_limit`, so that more messages may be due.
    pub more: bool,
}

impl Swept {
    /// Counts a result, or returns its error if the inbox has not recorded it.
    pub(super) fn count(&mut self, result: Result<Outcome, Error>) -> Result<(), Error> {
        match result.map(|outcome| outcome.status) {
            Ok(Status::Processed) => self.processed += 1,
            Ok(Status::NotTaken | Status::Postponed) => {}
            Err(error) if !error.is_stored() => return Err(error),
            _ => self.failed += 1,
        }
        Ok(())
    }
}
