//! Processes stored messages on one connection.

use tokio::time;

use crate::{
    Connection, Consumer, Error, Handle, HandlerFuture, InstanceNumber, Message, Outcome, Status,
    driver::Driver,
    error::Conflicts,
    inbox::protocol::{self, Polled, Scope},
    run::{Run, handle, one_by_one},
};

/// How many stored messages the handler of a batch gets at most.
pub(crate) const BATCH_SIZE: usize = 100;

/// How many stored messages a call has taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Swept {
    /// Messages that were processed.
    pub processed: usize,
    /// Messages whose handler failed. The inbox retries them, or they are dead letters.
    pub failed: usize,
    /// Whether the call has reached the [`drain_limit`](Consumer::drain_limit), so that more
    /// messages may be due.
    pub more: bool,
}

impl Swept {
    /// Counts a result, or returns its error if the inbox has not recorded it.
    pub(crate) fn count(&mut self, result: Result<Outcome, Error>) -> Result<(), Error> {
        match result.map(|outcome| outcome.status) {
            Ok(Status::Processed) => self.processed += 1,
            Ok(Status::NotTaken) => {}
            Err(error) if !error.is_stored() => return Err(error),
            _ => self.failed += 1,
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.processed += other.processed;
        self.failed += other.failed;
    }
}

impl Consumer {
    /// Processes the stored messages of this consumer that are due, each in its own transaction:
    /// released messages, retries, messages from [`put`](Self::put), and those of a crashed process
    /// whose [`lease`](Self::lease) has expired.
    ///
    /// Call it regularly, for example every second. With the setting `sequential_inbox.notify`, you
    /// can also `LISTEN sequential_inbox` and call it when a message has become ready. Messages that
    /// other processes have are skipped.
    ///
    /// # Errors
    ///
    /// See [`Error`]. The remaining messages stay where they are.
    pub async fn sweep<'m, C, P, F>(&self, connection: &mut C, handler: F) -> Result<Swept, Error>
    where
        C: Connection<P>,
        F: for<'t> FnMut(Handle<'t, C, P>, &'t Message<'m>) -> HandlerFuture<'t> + Send,
    {
        let handler = one_by_one::<C::Driver, _>(handler);
        let mut run = Run::new(self, connection.driver(), handler);
        run.sweep(1, Scope::All).await
    }

    /// Does the same as [`sweep`](Self::sweep) with up to 100 messages in each transaction. The
    /// handler is that of [`process_batch`](Self::process_batch).
    ///
    /// # Errors
    ///
    /// See [`Error`]. The remaining messages stay where they are.
    pub async fn sweep_batch<'m, C, P, F>(
        &self,
        connection: &mut C,
        handler: F,
    ) -> Result<Swept, Error>
    where
        C: Connection<P>,
        F: for<'t> FnMut(Handle<'t, C, P>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
    {
        let mut run = Run::new(self, connection.driver(), handler);
        run.sweep(BATCH_SIZE, Scope::All).await
    }

    /// Calls [`sweep`](Self::sweep) at the [`poll_interval`](Self::poll_interval) until the token of
    /// [`stop_with`](Self::stop_with) is cancelled. Run it in its own task.
    ///
    /// # Errors
    ///
    /// See [`Error`]. Call it again with a new connection.
    pub async fn sweep_until_stopped<'m, C, P, F>(
        &self,
        connection: &mut C,
        handler: F,
    ) -> Result<Swept, Error>
    where
        C: Connection<P>,
        F: for<'t> FnMut(Handle<'t, C, P>, &'t Message<'m>) -> HandlerFuture<'t> + Send,
    {
        let handler = one_by_one::<C::Driver, _>(handler);
        let mut run = Run::new(self, connection.driver(), handler);
        let mut total = Swept::default();
        while !self.stop.is_cancelled() {
            let swept = run.sweep(1, Scope::All).await?;
            total.add(swept);
            if !swept.more {
                self.stop
                    .run_until_cancelled(time::sleep(self.poll_interval))
                    .await;
            }
        }
        Ok(total)
    }
}

impl<'m, D, F> Run<'_, D, F>
where
    D: Driver,
    F: for<'t> FnMut(D::Handle<'t>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
{
    /// Polls and processes batches of this size until nothing is due. It never leases more than it
    /// processes at once, so stopping leaves no lease behind.
    pub(crate) async fn sweep(&mut self, size: usize, scope: Scope<'_>) -> Result<Swept, Error> {
        let mut swept = Swept::default();
        let mut left = self.consumer.drain_limit;
        while left > 0 && !self.consumer.stop.is_cancelled() {
            let poll = protocol::poll(self.consumer, size.min(left), scope);
            let polled = poll.autocommit(self.connection).await?;
            if polled.is_empty() {
                break;
            }
            left = left.saturating_sub(polled.len());
            let batch: Vec<_> = polled.iter().map(Polled::delivery).collect();
            for result in self.batch(&batch).await {
                swept.count(result)?;
            }
        }
        swept.more = left == 0;
        Ok(swept)
    }

    /// Processes the released messages of an instance one by one. `inbox_next` needs no round trip
    /// for a lease, and says whether another message is ready.
    pub(crate) async fn drain(&mut self, instance: InstanceNumber) -> Result<(), Error> {
        for _ in 0..self.consumer.drain_limit {
            if self.consumer.stop.is_cancelled() || !self.drain_one(instance).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether another message may be ready.
    async fn drain_one(&mut self, instance: InstanceNumber) -> Result<bool, Error> {
        let consumer = self.consumer;
        let mut conflicts = Conflicts::new();
        loop {
            let (work, message) = match consumer.next(self.connection, Some(instance)).await {
                Ok(Some(next)) => next,
                Ok(None) => return Ok(false),
                Err(error) if conflicts.may_retry(&error).await => continue,
                Err(error) => return Err(error),
            };
            return match handle(consumer, work, &mut self.handler, &[&message]).await {
                Ok(outcome) => {
                    consumer.log(&message, Ok(&outcome));
                    Ok(outcome.released.is_some())
                }
                // The message is ready again, and so it comes next.
                Err(error) if conflicts.may_retry(&error).await => continue,
                Err(error) => match self.record(consumer.delivery(&message), error).await {
                    Err(error) if !error.is_stored() => Err(error),
                    _ => Ok(true),
                },
            };
        }
    }
}
