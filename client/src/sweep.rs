//! Processes stored messages on one connection.

use tokio::time;

use crate::{
    consumer::Consumer,
    driver::Connection,
    error::Error,
    inbox::protocol::Scope,
    lost::leave_demoted,
    message::Message,
    protocol::{BATCH_SIZE, Protocol, Swept},
    run::{Handle, HandlerFuture, Run, one_by_one},
};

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
        let mut run = Run::new(self, &Protocol, connection.driver(), handler);
        let result = run.sweep(1, Scope::All).await;
        leave_demoted(connection, result.as_ref().err()).await;
        result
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
        let mut run = Run::new(self, &Protocol, connection.driver(), handler);
        let result = run.sweep(BATCH_SIZE, Scope::All).await;
        leave_demoted(connection, result.as_ref().err()).await;
        result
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
        mut handler: F,
    ) -> Result<Swept, Error>
    where
        C: Connection<P>,
        F: for<'t> FnMut(Handle<'t, C, P>, &'t Message<'m>) -> HandlerFuture<'t> + Send,
    {
        let mut total = Swept::default();
        while !self.stop.is_cancelled() {
            let swept = self.sweep(connection, &mut handler).await?;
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
