//! The consumer with a handler.

use crate::{
    consumer::Consumer,
    driver::Connection,
    error::Error,
    lost::leave_demoted,
    message::Message,
    outcome::Outcome,
    run::{Handle, HandlerFuture, Run, one_by_one},
};

impl Consumer {
    /// Processes a message: opens a transaction, takes the message, calls the handler
    /// and commits.
    ///
    /// If this returns an outcome, acknowledge the message. If it returns an error, let the broker
    /// redeliver the message, unless it [is stored](Error::is_stored).
    ///
    /// - After a serialization failure or a deadlock, the whole transaction runs again.
    /// - If the handler returns an error, panics or takes too long, everything that it wrote is
    ///   rolled back, and the inbox counts the failure. After the last permitted one, the message
    ///   is a dead letter, and you get an outcome.
    /// - You also get an outcome if the handler returns [`Message::failed_permanently`] or
    ///   [`Message::postponed`].
    /// - If the handler's connection is lost, you get an error. Repeat the message with this consumer
    ///   and a new connection, and that call records the failure.
    /// - A pool's connection that refuses to write (25006) is closed, so that the pool replaces it.
    /// - With [`sequence`](Self::sequence), the handler also gets the messages that this one has
    ///   released, each in its own transaction.
    ///
    /// The handler may borrow local variables, also in a spawned task:
    ///
    /// ```no_run
    /// use sequential_inbox_client::{Consumer, Message};
    ///
    /// # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let billing = Consumer::new("billing");
    /// let message = Message::new("order.placed", "evt-7", b"{}");
    /// let fee = 10;
    /// billing
    ///     .process(&mut client, &message, |transaction, message| {
    ///         Box::pin(async {
    ///             let sql = "INSERT INTO invoice (message_id, fee) VALUES ($1, $2)";
    ///             transaction.execute(sql, &[&message.id, &fee]).await?;
    ///             Ok(())
    ///         })
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn process<'m, C, P, F>(
        &self,
        connection: &mut C,
        message: &Message<'m>,
        handler: F,
    ) -> Result<Outcome, Error>
    where
        C: Connection<P>,
        // The payload's lifetime also limits what the handler borrows. That lets the compiler see
        // that the future of a borrowing handler can be sent to another thread.
        F: for<'t> FnMut(Handle<'t, C, P>, &'t Message<'m>) -> HandlerFuture<'t> + Send,
    {
        let handler = one_by_one::<C::Driver, _>(handler);
        let message = message.as_stored();
        let mut run = Run::new(self, self.level(), connection.driver(), handler);
        let result = run.one(&run.level.delivery(self, &message)).await;
        if let Some(instance) = result.as_ref().ok().and_then(|it| it.released) {
            run.drain(instance).await;
        }
        leave_demoted(connection, result.as_ref().err()).await;
        result
    }

    /// Processes many messages in one transaction, for example all that a broker returned at once.
    ///
    /// The handler gets all messages that are new, in one slice. It is fastest if it writes them
    /// with one statement. With tokio-postgres, it can also poll many statements together, so that
    /// they are sent without waiting for each result.
    ///
    /// If the handler fails, everything is rolled back. A failure is only ever recorded for one
    /// message: the one that the handler names with [`Message::failed`], or else the one that still
    /// fails after the batch was halved repeatedly, left half first. The others are processed again.
    /// A batch that deadlocks is halved at once. To avoid that, lock your rows in one order first.
    /// If a batch loses its connection in the handler, its messages run one by one when you repeat it.
    ///
    /// Returns a result for each message, in the same order, as [`process`](Self::process) does.
    ///
    /// ```no_run
    /// use sequential_inbox_client::{Consumer, Message};
    ///
    /// # async fn example(mut client: tokio_postgres::Client) {
    /// let billing = Consumer::new("billing");
    /// let messages = [Message::new("paid", "evt-7", b"{}"), Message::new("paid", "evt-8", b"{}")];
    /// let results = billing
    ///     .process_batch(&mut client, &messages, |transaction, messages| {
    ///         Box::pin(async move {
    ///             let ids: Vec<&str> = messages.iter().map(|message| &*message.id).collect();
    ///             let sql = "INSERT INTO invoice (message_id) SELECT unnest($1::text[])";
    ///             transaction.execute(sql, &[&ids]).await?;
    ///             Ok(())
    ///         })
    ///     })
    ///     .await;
    /// # }
    /// ```
    pub async fn process_batch<'m, C, P, F>(
        &self,
        connection: &mut C,
        messages: &[Message<'m>],
        handler: F,
    ) -> Vec<Result<Outcome, Error>>
    where
        C: Connection<P>,
        F: for<'t> FnMut(Handle<'t, C, P>, &'t [&'t Message<'m>]) -> HandlerFuture<'t> + Send,
    {
        let messages: Vec<_> = messages.iter().map(Message::as_stored).collect();
        let mut run = Run::new(self, self.level(), connection.driver(), handler);
        let batch: Vec<_> = messages
            .iter()
            .map(|it| run.level.delivery(self, it))
            .collect();
        let results = run.batch(&batch).await;
        run.drain_contexts(&batch, &results).await;
        let mut errors = results.iter().filter_map(|it| it.as_ref().err());
        leave_demoted(connection, errors.find(|it| it.is_read_only())).await;
        results
    }
}
