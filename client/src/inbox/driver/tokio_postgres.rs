//! tokio-postgres.

use std::mem::ManuallyDrop;

use futures_util::future::BoxFuture;
use tokio_postgres::{
    Client, IsolationLevel, SimpleQueryMessage, Transaction,
    types::{ToSql, Type},
};

use super::{
    Driver, Executor, Isolation, Nesting, Row, Value, require_test,
    transaction::{self, Statements, WORK, Work, check_work},
};
use crate::inbox::{
    deadline::{DEADLINE, within},
    error::{Error, HandlerError},
};

impl Value<'_> {
    /// Returns the parameter with its type, so that the server can run the statement in the same round
    /// trip in which it learns of it, and nothing is prepared by name.
    pub(crate) fn typed(&self) -> (&(dyn ToSql + Sync), Type) {
        match self {
            Self::Text(value) => (value, Type::TEXT),
            Self::Bytes(value) => (value, Type::BYTEA),
            Self::TextArray(value) => (value, Type::TEXT_ARRAY),
            Self::BytesArray(value) => (value, Type::BYTEA_ARRAY),
        }
    }
}

impl Row {
    pub(crate) fn all(
        answer: Result<Vec<tokio_postgres::Row>, tokio_postgres::Error>,
    ) -> Result<Vec<Self>, Error> {
        let read = |row: &tokio_postgres::Row| {
            Ok(Self {
                json: row.try_get(0)?,
                bytes: (1..row.len())
                    .map(|column| row.try_get(column))
                    .collect::<Result<_, _>>()?,
            })
        };
        let rows = answer.map_err(Error::database)?;
        rows.iter()
            .map(read)
            .collect::<Result<_, _>>()
            .map_err(|error: tokio_postgres::Error| Error::database(error))
    }
}

impl<'t> Executor<'t> for &'t Transaction<'_> {
    fn query(self, sql: String, values: Vec<Value<'t>>) -> BoxFuture<'t, Result<Vec<Row>, Error>> {
        Box::pin(async move {
            let values: Vec<_> = values.iter().map(Value::typed).collect();
            Row::all(self.query_typed(&sql, &values).await)
        })
    }
}

impl Driver for Client {
    type Transaction<'c> = Transaction<'c>;
    type Db<'c> = Transaction<'c>;
    type Handle<'t> = &'t Transaction<'t>;

    fn begin(
        &mut self,
        isolation: Option<Isolation>,
        nesting: Nesting,
    ) -> BoxFuture<'_, Result<Transaction<'_>, Error>> {
        let builder = match nesting {
            Nesting::Unchecked => self.build_transaction(),
            Nesting::Refused => self.build_transaction().deferrable(false),
            Nesting::Savepoint => return Box::pin(within(DEADLINE, savepoint(self))),
        };
        let builder = match isolation {
            None => builder,
            Some(Isolation::ReadCommitted) => {
                builder.isolation_level(IsolationLevel::ReadCommitted)
            }
            Some(Isolation::RepeatableRead) => {
                builder.isolation_level(IsolationLevel::RepeatableRead)
            }
            Some(Isolation::Serializable) => builder.isolation_level(IsolationLevel::Serializable),
        };
        Box::pin(within(DEADLINE, async {
            builder.start().await.map_err(Error::at_begin)
        }))
    }

    fn db<'t, 'c>(transaction: &'t mut Self::Transaction<'c>) -> &'t mut Self::Db<'c> {
        transaction
    }

    fn handle<'t>(transaction: &'t mut Transaction<'_>) -> &'t Transaction<'t> {
        transaction
    }

    fn echo<'t>(
        transaction: &'t mut Self::Transaction<'_>,
        sql: String,
    ) -> BoxFuture<'t, Result<Option<String>, Error>> {
        Box::pin(async move {
            transaction
                .simple_query(&sql)
                .await
                .map(last_text)
                .map_err(Error::at_commit)
        })
    }

    fn probe(&mut self, sql: String) -> BoxFuture<'_, Result<Option<String>, Error>> {
        Box::pin(async move {
            self.simple_query(&sql)
                .await
                .map(last_text)
                .map_err(Error::database)
        })
    }

    fn commit<'c>(
        transaction: Self::Transaction<'c>,
        nesting: Nesting,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            if nesting == Nesting::Savepoint {
                return transaction.commit().await.map_err(Error::at_commit);
            }
            send_commit(transaction).await.map(|_| ())
        })
    }

    fn roll_back<'c>(
        transaction: Self::Transaction<'c>,
        check: String,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            let checked = transaction.batch_execute(&check).await;
            checked
                .and(transaction.rollback().await)
                .map_err(Error::database)
        })
    }

    fn autocommit<'c>(
        &'c mut self,
        sql: String,
        values: Vec<Value<'c>>,
    ) -> BoxFuture<'c, Result<Vec<Row>, Error>> {
        Box::pin(async move {
            let values: Vec<_> = values.iter().map(Value::typed).collect();
            Row::all(self.query_typed(&sql, &values).await)
        })
    }
}

/// Sends COMMIT as SQL instead of calling `Transaction::commit`. After a failed COMMIT, Pgpool-II refuses BEGIN until it
/// has seen a ROLLBACK. `Transaction::commit` would send no ROLLBACK, whereas dropping the transaction does.
///
/// After a success, that ROLLBACK would be needless. The result only borrows the client, so nothing leaks.
pub(crate) async fn send_commit(
    transaction: Transaction<'_>,
) -> Result<ManuallyDrop<Transaction<'_>>, Error> {
    let result = transaction.batch_execute("COMMIT").await;
    result.map_err(Error::at_commit)?;
    Ok(ManuallyDrop::new(transaction))
}

/// deadpool wraps the driver's transaction in a type of its own, which has the same methods.
macro_rules! impl_transaction {
    ($type:ty) => {
        impl Statements for $type {
            fn rows<'t>(
                &'t mut self,
                sql: String,
                values: Vec<Value<'t>>,
            ) -> BoxFuture<'t, Result<Vec<Row>, Error>> {
                <&Transaction<'_> as Executor<'t>>::query(self, sql, values)
            }

            fn script(&mut self, sql: String) -> BoxFuture<'_, Result<Option<String>, Error>> {
                Box::pin(async move {
                    let answer = self.simple_query(&sql).await;
                    answer.map(last_text).map_err(Error::database)
                })
            }

            fn end_with_commit<'t>(self) -> BoxFuture<'t, Result<(), Error>>
            where
                Self: 't,
            {
                Box::pin(async { self.commit().await.map_err(Error::at_commit) })
            }

            fn end_with_rollback<'t>(self) -> BoxFuture<'t, ()>
            where
                Self: 't,
            {
                Box::pin(async { _ = self.rollback().await })
            }
        }

        impl transaction::Transaction for $type {
            type Db = Self;

            fn lend<'t, W>(&'t mut self, work: W) -> BoxFuture<'t, Result<(), HandlerError>>
            where
                W: for<'d> Work<&'d mut Self> + 't,
            {
                Box::pin(async move {
                    work.start(&mut *self).await?;
                    Ok(check_work(self, WORK).await?)
                })
            }
        }
    };
}

impl_transaction!(Transaction<'_>);
#[cfg(feature = "deadpool")]
impl_transaction!(deadpool_postgres::Transaction<'_>);

pub(super) fn last_text(answer: Vec<SimpleQueryMessage>) -> Option<String> {
    let last = answer.iter().rev().find_map(|it| match it {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    Some(last?.try_get(0).ok()??.to_owned())
}

/// Makes a savepoint in a test's transaction. tokio-postgres can make one only in a `Transaction` that it has begun
/// itself, so we begin an outer one, whose BEGIN the server ignores. The outer `Transaction` is leaked, which costs a
/// few bytes, because dropping it would roll back the test's transaction.
async fn savepoint(client: &mut Client) -> Result<Transaction<'_>, Error> {
    require_test(client).await?;
    let outer = Box::leak(Box::new(
        client.transaction().await.map_err(Error::database)?,
    ));
    outer.savepoint("inbox_test").await.map_err(Error::database)
}
