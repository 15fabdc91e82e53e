//! Prepares the take in deadpool's statement cache, unless a pooler may be between us and the server.
//!
//! tokio-postgres names its statements `s0`, `s1` and so on in each process. PgBouncer can pass the server's session on
//! to another process, whose names would collide with ours. Waiting for an error is therefore not safe. A connection's
//! first take is unprepared, and returns the server's process id. The connection is *direct* if its login has announced
//! the same id, whereas a pooler makes one up.

use std::sync::{Arc, Weak};

use deadpool_postgres::StatementCache;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio_postgres::Transaction;

use super::{announced_pid::announced_pid, pipelined::Sender};
use crate::{
    inbox::{
        call::Call,
        driver::{Row, Value},
        error::Error,
    },
    processing::handling::Taken,
};

/// The take's text contains a consumer's time limits, and the cache never evicts a statement. A program that keeps
/// changing its limits stops preparing after so many texts.
const MOST_STATEMENTS: usize = 64;

/// How many more statements may be prepared, for each connection that has run a take. The cache stands for its
/// connection, because deadpool has no place for our own data.
static ALLOWANCES: Mutex<Vec<(Weak<StatementCache>, usize)>> = Mutex::new(Vec::new());

pub(super) struct Prepared(pub(super) Arc<StatementCache>);

impl Prepared {
    fn is(&self, other: &Weak<StatementCache>) -> bool {
        other.as_ptr() == Arc::as_ptr(&self.0)
    }

    fn allowance(&self) -> Option<usize> {
        Some(ALLOWANCES.lock().iter().find(|it| self.is(&it.0))?.1)
    }

    fn allow(&self, statements: usize) {
        let mut all = ALLOWANCES.lock();
        all.retain(|it| it.0.strong_count() > 0 && !self.is(&it.0));
        all.push((Arc::downgrade(&self.0), statements));
    }

    async fn run(
        &self,
        transaction: &Transaction<'_>,
        call: Call<'_, Taken>,
        allowance: usize,
    ) -> Result<Taken, Error> {
        let (values, types): (Vec<_>, Vec<_>) = call.values.iter().map(Value::typed).unzip();
        let (sql, size) = (call.sql(), self.0.size());
        let statement = self.0.prepare_typed(transaction.client(), &sql, &types);
        let statement = statement.await.map_err(Error::database)?;
        if self.0.size() > size {
            self.allow(allowance - 1);
        }
        (call.read)(Row::all(transaction.query(&statement, &values).await)?)
    }
}

impl Sender for Prepared {
    fn send<'t>(
        &'t self,
        transaction: &'t Transaction<'_>,
        call: Call<'t, Taken>,
    ) -> BoxFuture<'t, Result<Option<Taken>, Error>> {
        Box::pin(async move {
            match self.allowance() {
                None => {
                    let taken = call.run(transaction).await?;
                    let is_direct = announced_pid(transaction) == Some(taken.session.pid);
                    self.allow(if is_direct { MOST_STATEMENTS } else { 0 });
                    Ok(Some(taken))
                }
                Some(0) => call.run(transaction).await.map(Some),
                Some(allowance) => match self.run(transaction, call, allowance).await {
                    // The statement is gone, as after a DISCARD ALL of the pool's recycling method.
                    Err(error) if error.sqlstate() == Some("26000") => {
                        self.allow(0);
                        Ok(None)
                    }
                    result => result.map(Some),
                },
            }
        })
    }
}
