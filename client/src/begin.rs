//! The consumer without a handler: the caller gets the open transaction.

use crate::{
    consumer::{Consumer, Kind},
    driver::Connection,
    error::Error,
    message::{InstanceNumber, Message},
    outcome::{Begun, Outcome, Status, Work},
    run::Failure,
};

impl Consumer {
    /// Opens a transaction and takes the message in it.
    ///
    /// Returns the open transaction if it is your turn to process the message. In all other cases
    /// it has committed already, and you can acknowledge the message.
    ///
    /// ```no_run
    /// use sequential_inbox_client::{Begun, Consumer, Message};
    ///
    /// # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let billing = Consumer::new("billing");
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
        let level = self.level();
        let delivery = level.delivery(self, message);
        let (mut work, outcomes) = self.open(level, connection.driver(), &[&delivery]).await?;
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
    /// let orders = Consumer::new("orders");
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
            self.take_next(connection.driver()).await
        } else {
            self.hand_out_next(connection.driver(), instance).await
        }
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
    /// # let (billing, message) = (Consumer::new("billing"), Message::new("a", "b", b"c"));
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
        let level = self.level();
        let (delivery, failure) = (level.delivery(self, message), Failure::new(error));
        self.record_failure(level, connection.driver(), &delivery, failure)
            .await
    }
}
