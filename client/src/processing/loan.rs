//! The three steps of a handler's transaction that a pool can shorten: BEGIN, the take and COMMIT. `pool/pipelined.rs`
//! does so for tokio-postgres. This file has the plain way.

use futures_util::{TryFutureExt, future::BoxFuture};

use super::{handling::Taken, outcome::Outcome, policy::Policy};
use crate::inbox::{call::Call, driver::Driver, error::Error};

/// A connection that is lent for one transaction.
pub trait Loan<'c, D: Driver>: Send {
    /// With `may_defer`, BEGIN may be sent together with the take, which then also runs if BEGIN fails.
    fn begin<'t>(
        &'t mut self,
        policy: &'t Policy,
        may_defer: bool,
    ) -> BoxFuture<'t, Result<D::Transaction<'c>, Error>>
    where
        'c: 't;

    /// Returns `None` if the transaction must be rolled back and repeated.
    fn take<'t>(
        &'t mut self,
        transaction: &'t mut D::Transaction<'c>,
        call: Call<'t, Taken>,
    ) -> BoxFuture<'t, Result<Option<Taken>, Error>>;

    fn commit<'t>(
        &'t mut self,
        policy: &'t Policy,
        transaction: D::Transaction<'c>,
    ) -> BoxFuture<'t, Result<(), Error>>
    where
        'c: 't;
}

/// The outcomes of a transaction's messages, or `None` if it was rolled back before any handler, and must be repeated.
pub type Transacted = Result<Option<Vec<Outcome>>, Error>;

/// Runs a transaction. It is a callback, because the lifetime of a loan is known only inside its [`Lender`].
pub trait Borrower<D>: Send {
    fn run<'t, 'c: 't>(&'t mut self, loan: &'t mut dyn Loan<'c, D>) -> BoxFuture<'t, Transacted>
    where
        D: Driver;
}

pub trait Lender<D>: Send {
    fn lend<'t>(&'t mut self, borrower: &'t mut dyn Borrower<D>) -> BoxFuture<'t, Transacted>;
}

impl<D: Driver> Lender<D> for D {
    fn lend<'t>(&'t mut self, borrower: &'t mut dyn Borrower<D>) -> BoxFuture<'t, Transacted> {
        Box::pin(async { borrower.run(&mut Plain(Some(self))).await })
    }
}

pub(super) const SPENT: &str = "the connection was lent twice";

struct Plain<'c, D>(Option<&'c mut D>);

impl<'c, D: Driver> Loan<'c, D> for Plain<'c, D> {
    fn begin<'t>(
        &'t mut self,
        policy: &'t Policy,
        _: bool,
    ) -> BoxFuture<'t, Result<D::Transaction<'c>, Error>>
    where
        'c: 't,
    {
        match self.0.take() {
            Some(connection) => connection.begin(policy.isolation, policy.nesting),
            None => Box::pin(async { Err(Error::database(SPENT)) }),
        }
    }

    fn take<'t>(
        &'t mut self,
        transaction: &'t mut D::Transaction<'c>,
        call: Call<'t, Taken>,
    ) -> BoxFuture<'t, Result<Option<Taken>, Error>> {
        Box::pin(call.run(D::handle(transaction)).map_ok(Some))
    }

    fn commit<'t>(
        &'t mut self,
        policy: &'t Policy,
        transaction: D::Transaction<'c>,
    ) -> BoxFuture<'t, Result<(), Error>>
    where
        'c: 't,
    {
        D::commit(transaction, policy.nesting)
    }
}
