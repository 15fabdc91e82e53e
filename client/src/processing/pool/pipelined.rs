//! Sends BEGIN and the take in one flight, from the second transaction on that a slot runs on a connection (W1).
//!
//! A handler needs a `tokio_postgres::Transaction`. The driver makes one only by sending BEGIN and waiting for the
//! answer, and nothing else can use the client meanwhile. We therefore keep that value after its COMMIT, and begin the
//! next transaction through it.
//!
//! If BEGIN fails, the take runs in autocommit. The commit guard then refuses a take that has claimed a message for its
//! handler. Any other take has found a duplicate or stored its message, as the repeated call would.
//!
//! COMMIT does not fly with the check before it. Only the check's answer shows that the handler has read its own
//! answers, and not those of other statements (see `inbox/driver/echo.rs`). The server cannot know that.

use std::mem::ManuallyDrop;

use futures_util::{
    FutureExt,
    future::{BoxFuture, try_join},
};
use self_cell::{MutBorrow, self_cell};
use tokio_postgres::{Client, Transaction};

use crate::{
    inbox::{
        call::Call,
        deadline::{DEADLINE, within},
        driver::{Driver, tokio_postgres::send_commit},
        error::Error,
    },
    processing::{
        connection::{Keeper, Pooled},
        handling::Taken,
        loan::{Borrower, Lender, Loan, SPENT, Transacted},
        policy::Policy,
    },
};

/// How a pool sends the take. The result is that of [`Loan::take`].
pub(super) trait Sender: Send + Sync {
    fn send<'t>(
        &'t self,
        transaction: &'t Transaction<'_>,
        call: Call<'t, Taken>,
    ) -> BoxFuture<'t, Result<Option<Taken>, Error>>;
}

self_cell!(
    struct Kept {
        owner: MutBorrow<Box<dyn Pooled<Client>>>,
        #[not_covariant]
        dependent: Pipelined,
    }
);

struct Pipelined<'c> {
    /// `None` during a transaction, and after one that has not committed.
    idle: Option<Idle<'c>>,
    /// The BEGIN that the take still has to send.
    deferred: Option<String>,
    sender: Box<dyn Sender>,
}

enum Idle<'c> {
    Unused(&'c mut Client),
    /// Dropping the value would send a needless ROLLBACK. It only borrows the client, so nothing leaks.
    Committed(ManuallyDrop<Transaction<'c>>),
}

pub(super) fn keep(
    connection: Box<dyn Pooled<Client>>,
    sender: impl Sender + 'static,
) -> Box<dyn Keeper<Client>> {
    Box::new(Kept::new(MutBorrow::new(connection), |it| Pipelined {
        idle: Some(Idle::Unused(it.borrow_mut().driver())),
        deferred: None,
        sender: Box::new(sender),
    }))
}

impl Lender<Client> for Kept {
    fn lend<'t>(&'t mut self, borrower: &'t mut dyn Borrower<Client>) -> BoxFuture<'t, Transacted> {
        self.with_dependent_mut(|_, loan| borrower.run(loan))
    }
}

impl Keeper<Client> for Kept {
    fn can_lend(&mut self) -> bool {
        self.with_dependent_mut(|_, loan| loan.idle.is_some())
    }

    fn into_connection(self: Box<Self>) -> Box<dyn Pooled<Client>> {
        self.into_owner().into_inner()
    }
}

/// Sends two requests in one flight. If both fail, this returns the first one's error. The second one's is then only a
/// consequence, but can be seen earlier if the driver's task delivers both answers between our polls of the two futures.
async fn in_one_flight<A, B>(
    first: impl Future<Output = Result<A, Error>>,
    second: impl Future<Output = Result<B, Error>>,
) -> Result<(A, B), Error> {
    // The driver sends requests in the order in which their futures are first polled.
    let (first, second) = try_join(first, second.map(Ok)).await?;
    Ok((first, second?))
}

/// A dead connection is noticed as soon as without the take behind it, because BEGIN has an answer of its own.
async fn send_begin(transaction: &Transaction<'_>, sql: Option<String>) -> Result<(), Error> {
    let Some(sql) = sql else { return Ok(()) };
    let begin = async { transaction.execute_typed(&sql, &[]).await };
    within(DEADLINE, async {
        begin.await.map(drop).map_err(Error::at_begin)
    })
    .await
}

impl<'c> Loan<'c, Client> for Pipelined<'c> {
    fn begin<'t>(
        &'t mut self,
        policy: &'t Policy,
        may_defer: bool,
    ) -> BoxFuture<'t, Result<Transaction<'c>, Error>>
    where
        'c: 't,
    {
        Box::pin(async move {
            let transaction = match self.idle.take().ok_or_else(|| Error::database(SPENT))? {
                Idle::Unused(client) => {
                    return client.begin(policy.isolation, policy.nesting).await;
                }
                Idle::Committed(transaction) => ManuallyDrop::into_inner(transaction),
            };
            self.deferred = Some(policy.nesting.begin_sql(policy.isolation));
            send_begin(&transaction, self.deferred.take_if(|_| !may_defer)).await?;
            Ok(transaction)
        })
    }

    fn take<'t>(
        &'t mut self,
        transaction: &'t mut Transaction<'c>,
        call: Call<'t, Taken>,
    ) -> BoxFuture<'t, Result<Option<Taken>, Error>> {
        Box::pin(async move {
            let begin = send_begin(transaction, self.deferred.take());
            let ((), taken) = in_one_flight(begin, self.sender.send(transaction, call)).await?;
            Ok(taken)
        })
    }

    fn commit<'t>(
        &'t mut self,
        _: &'t Policy,
        transaction: Transaction<'c>,
    ) -> BoxFuture<'t, Result<(), Error>>
    where
        'c: 't,
    {
        Box::pin(async move {
            self.idle = Some(Idle::Committed(send_commit(transaction).await?));
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn a_flight_reports_its_first_error_even_if_the_second_is_seen_earlier() {
        let failure = |text: &'static str| Err::<(), _>(Error::database(text));
        let first = yield_now().map(|()| failure("cause"));
        let result = in_one_flight(first, ready(failure("consequence"))).await;
        assert!(format!("{result:?}").contains("cause"), "{result:?}");
    }
}
