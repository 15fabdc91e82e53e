//! Prepares the take in deadpool's statement cache, unless a pooler may be between us and the server.
//!
//! tokio-postgres names its statements `s0`, `s1` and so on in each process. PgBouncer can pass the server's session on
//! to another process, whose names would collide with ours. Waiting for an error is therefore not safe. A connection's
//! first take is unprepared, and returns the server's process id. The connection is *direct* if its login has announced
//! the same id, whereas PgBouncer makes one up.
//!
//! Pgpool-II passes the real id on, and supports prepared statements. But it closes the connection of a client that uses
//! a statement which is gone, as after a `DISCARD ALL` of the pool's recycling method. After the first recycling that could
//! have dropped ours, one more take is therefore unprepared, and asks whether that has happened.

use std::sync::{Arc, Weak};

use deadpool_postgres::StatementCache;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio_postgres::Transaction;

use super::{announced_pid::announced_pid, pipelined::Sender};
use crate::{
    inbox::{
        call::Call,
        driver::{Executor, Row, Value},
        error::Error,
    },
    processing::handling::Taken,
};

/// The take's text contains a consumer's time limits, and the cache never evicts a statement. A program that keeps
/// changing its limits stops preparing after so many texts.
const MOST_STATEMENTS: usize = 64;

/// One more column for the take. It is NULL if the session has no prepared take.
const SURVIVOR: &str = "(SELECT ''::bytea FROM pg_catalog.pg_prepared_statements
    WHERE pg_catalog.strpos(statement, 'inbox_take') > 0 LIMIT 1)";

/// What we know about a connection that has run a take.
#[derive(Clone, Copy)]
struct Trust {
    /// How many more statements may be prepared.
    allowance: usize,
    survival: Survival,
}

/// Whether our statements survive the pool's recycling of that connection.
#[derive(Clone, Copy)]
enum Survival {
    NothingPrepared,
    /// The first was prepared after so many recyclings.
    Untried(usize),
    Proven,
}

/// The cache stands for its connection, because deadpool has no place for our own data.
static TRUSTS: Mutex<Vec<(Weak<StatementCache>, Trust)>> = Mutex::new(Vec::new());

pub(super) struct Prepared {
    pub(super) cache: Arc<StatementCache>,
    /// How often the pool has recycled the connection.
    pub(super) recycle_count: usize,
}

impl Prepared {
    fn is(&self, other: &Weak<StatementCache>) -> bool {
        other.as_ptr() == Arc::as_ptr(&self.cache)
    }

    fn trust(&self) -> Option<Trust> {
        Some(TRUSTS.lock().iter().find(|it| self.is(&it.0))?.1)
    }

    fn allow(&self, allowance: usize, survival: Survival) {
        let mut all = TRUSTS.lock();
        all.retain(|it| it.0.strong_count() > 0 && !self.is(&it.0));
        all.push((
            Arc::downgrade(&self.cache),
            Trust {
                allowance,
                survival,
            },
        ));
    }

    async fn run(
        &self,
        transaction: &Transaction<'_>,
        call: Call<'_, Taken>,
        trust: Trust,
    ) -> Result<Taken, Error> {
        let (values, types): (Vec<_>, Vec<_>) = call.values.iter().map(Value::typed).unzip();
        let (sql, size) = (call.sql(), self.cache.size());
        let statement = self.cache.prepare_typed(transaction.client(), &sql, &types);
        let statement = statement.await.map_err(Error::database)?;
        if self.cache.size() > size {
            let survival = match trust.survival {
                Survival::NothingPrepared => Survival::Untried(self.recycle_count),
                known => known,
            };
            self.allow(trust.allowance - 1, survival);
        }
        (call.read)(Row::all(transaction.query(&statement, &values).await)?)
    }

    /// Runs the take unprepared. If our statements have survived one recycling, we assume that they survive all.
    async fn run_and_check<'t>(
        &self,
        transaction: &'t Transaction<'_>,
        call: Call<'t, Taken>,
        trust: Trust,
    ) -> Result<Taken, Error> {
        let sql = format!("{}, {SURVIVOR}", call.sql());
        let rows = Executor::query(transaction, sql, call.values).await?;
        match rows.iter().flat_map(|it| &it.bytes).any(Option::is_some) {
            true => self.allow(trust.allowance, Survival::Proven),
            false => self.allow(0, Survival::NothingPrepared),
        }
        (call.read)(rows)
    }
}

impl Sender for Prepared {
    fn send<'t>(
        &'t self,
        transaction: &'t Transaction<'_>,
        call: Call<'t, Taken>,
    ) -> BoxFuture<'t, Result<Option<Taken>, Error>> {
        Box::pin(async move {
            match self.trust() {
                None => {
                    let taken = call.run(transaction).await?;
                    let is_direct = announced_pid(transaction) == Some(taken.session.pid);
                    self.allow(
                        if is_direct { MOST_STATEMENTS } else { 0 },
                        Survival::NothingPrepared,
                    );
                    Ok(Some(taken))
                }
                Some(Trust { allowance: 0, .. }) => call.run(transaction).await.map(Some),
                Some(
                    trust @ Trust {
                        survival: Survival::Untried(since),
                        ..
                    },
                ) if since < self.recycle_count => {
                    self.run_and_check(transaction, call, trust).await.map(Some)
                }
                Some(trust) => match self.run(transaction, call, trust).await {
                    // The statement is gone, as after a handler's DEALLOCATE ALL.
                    Err(error) if error.sqlstate() == Some("26000") => {
                        self.allow(0, Survival::NothingPrepared);
                        Ok(None)
                    }
                    result => result.map(Some),
                },
            }
        })
    }
}
