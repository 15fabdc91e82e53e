//! sqlx.

use std::mem;

use futures_util::future::BoxFuture;
use sqlx::{
    AssertSqlSafe, Connection, PgConnection, Postgres, Row as _, Transaction, postgres::PgRow,
};

use super::{
    Driver, Executor, Isolation, Nesting, Row, Value, require_test,
    transaction::{self, Statements, Work, check_work, execute},
};
use crate::inbox::{
    deadline::{DEADLINE, within},
    error::{Error, HandlerError, sqlstate_in},
};

fn read(row: &PgRow) -> Result<Row, sqlx::Error> {
    Ok(Row {
        json: row.try_get(0)?,
        bytes: (1..row.len())
            .map(|column| row.try_get(column))
            .collect::<Result<_, _>>()?,
    })
}

impl<'t> Executor<'t> for &'t mut PgConnection {
    fn query(self, sql: String, values: Vec<Value<'t>>) -> BoxFuture<'t, Result<Vec<Row>, Error>> {
        Box::pin(async move {
            // Without a transaction, a claim would be committed before the message is processed.
            if !self.is_in_transaction() {
                return Err(Error::database("the inbox must be called in a transaction"));
            }
            // The only part of the text that can change is the quoted name of a schema.
            let mut query = sqlx::query(AssertSqlSafe(sql));
            for value in values {
                query = match value {
                    Value::Text(value) => query.bind(value),
                    Value::Bytes(value) => query.bind(value),
                    Value::TextArray(value) => query.bind(value),
                    Value::BytesArray(value) => query.bind(value),
                };
            }
            let rows = query.fetch_all(self).await.map_err(Error::database)?;
            rows.iter()
                .map(|row| read(row).map_err(Error::database))
                .collect()
        })
    }
}

impl Driver for PgConnection {
    type Transaction<'c> = Transaction<'c, Postgres>;
    type Db<'c> = PgConnection;
    type Handle<'t> = &'t mut PgConnection;

    fn begin(
        &mut self,
        isolation: Option<Isolation>,
        nesting: Nesting,
    ) -> BoxFuture<'_, Result<Transaction<'_, Postgres>, Error>> {
        Box::pin(within(DEADLINE, async move {
            skip_abandoned_answers(self).await;
            if nesting == Nesting::Savepoint {
                require_test(self).await?;
                if !self.is_in_transaction() {
                    // The test has sent its BEGIN as SQL, so sqlx does not know of it. Begin through sqlx too, which
                    // the server ignores, and never end that transaction. sqlx then makes a savepoint below.
                    mem::forget(Connection::begin(self).await.map_err(Error::database)?);
                }
            }
            if self.is_in_transaction() {
                return Connection::begin(self).await.map_err(Error::database);
            }
            let begin = AssertSqlSafe(nesting.begin_sql(isolation));
            self.begin_with(begin).await.map_err(Error::at_begin)
        }))
    }

    fn db<'t, 'c>(transaction: &'t mut Self::Transaction<'c>) -> &'t mut Self::Db<'c> {
        transaction
    }

    fn handle<'t>(transaction: &'t mut Transaction<'_, Postgres>) -> &'t mut PgConnection {
        transaction
    }

    fn echo<'t>(
        transaction: &'t mut Self::Transaction<'_>,
        sql: String,
    ) -> BoxFuture<'t, Result<Option<String>, Error>> {
        Self::probe(transaction, sql)
    }

    fn probe(&mut self, sql: String) -> BoxFuture<'_, Result<Option<String>, Error>> {
        Box::pin(async move {
            let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(self).await;
            Ok(rows
                .map_err(Error::database)?
                .last()
                .and_then(|it| it.try_get(0).ok()))
        })
    }

    fn commit<'c>(
        transaction: Self::Transaction<'c>,
        _: Nesting,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async { transaction.commit().await.map_err(Error::at_commit) })
    }

    /// If a handler is dropped in the middle of the `begin()` of a savepoint, sqlx rolls back two levels: the
    /// savepoint, and our transaction. It sends that ROLLBACK only when the connection is next used.
    fn has_queued_rollback(transaction: &Self::Transaction<'_>) -> bool {
        !transaction.is_in_transaction() && transaction.should_flush()
    }

    fn roll_back<'c>(
        mut transaction: Self::Transaction<'c>,
        check: String,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            if Self::has_queued_rollback(&transaction) && misses_savepoint(&mut transaction).await {
                // The transaction was open until the queued ROLLBACK, so the handler has committed nothing. Skip
                // `check`, which would report that the handler has ended the transaction.
                return transaction.flush().await.map_err(Error::database);
            }
            skip_abandoned_answers(&mut transaction).await;
            let checked = execute(&mut transaction, &check).await;
            checked.and(transaction.rollback().await.map_err(Error::database))
        })
    }

    fn autocommit<'c>(
        &'c mut self,
        sql: String,
        values: Vec<Value<'c>>,
    ) -> BoxFuture<'c, Result<Vec<Row>, Error>> {
        Box::pin(async move {
            // sqlx prepares a statement in one round trip and runs it in another. Outside a
            // transaction, PgBouncer could send them to different sessions.
            let mut transaction = Driver::begin(self, None, Nesting::Refused).await?;
            let rows = Self::handle(&mut transaction).query(sql, values).await?;
            transaction.commit().await.map_err(Error::at_commit)?;
            Ok(rows)
        })
    }
}

impl Statements for Transaction<'_, Postgres> {
    fn rows<'t>(
        &'t mut self,
        sql: String,
        values: Vec<Value<'t>>,
    ) -> BoxFuture<'t, Result<Vec<Row>, Error>> {
        Executor::query(&mut **self, sql, values)
    }

    fn script(&mut self, sql: String) -> BoxFuture<'_, Result<Option<String>, Error>> {
        self.probe(sql)
    }

    fn end_with_commit<'t>(self) -> BoxFuture<'t, Result<(), Error>>
    where
        Self: 't,
    {
        Box::pin(async { self.commit().await.map_err(Error::at_commit) })
    }

    /// A dropped transaction would keep its locks until the connection is next used.
    fn end_with_rollback<'t>(mut self) -> BoxFuture<'t, ()>
    where
        Self: 't,
    {
        Box::pin(async move {
            skip_abandoned_answers(&mut self).await;
            _ = self.rollback().await;
        })
    }
}

impl transaction::Transaction for Transaction<'_, Postgres> {
    type Db = PgConnection;

    /// If a nested `begin()` fails or is dropped halfway, sqlx rolls back one level too many. If that level were the
    /// caller's transaction, the claim would be gone, and the work's later statements would commit one by one. The work
    /// therefore runs in a *spare* level. sqlx does not tell whether that level still exists, but a savepoint in it does.
    fn lend<'t, W>(&'t mut self, work: W) -> BoxFuture<'t, Result<(), HandlerError>>
    where
        W: for<'d> Work<&'d mut PgConnection> + 't,
    {
        const DROPPED: &str = "a nested `begin()` of the work has failed or was dropped halfway";
        let is_gone = |error: &Error| error.sqlstate() == Some("3B001");
        Box::pin(async move {
            let mut spare = Connection::begin(&mut **self).await?;
            execute(&mut spare, "SAVEPOINT inbox_spare").await?;
            let failure = match work.start(&mut *spare).await {
                Err(failure) => failure,
                Ok(()) => match check_work(&mut spare, "inbox_spare").await {
                    Ok(()) => return Ok(spare.commit().await?),
                    Err(error) if is_gone(&error) => DROPPED.into(),
                    Err(error) => error.into(),
                },
            };
            skip_abandoned_answers(&mut spare).await;
            let undone = execute(&mut spare, "ROLLBACK TO inbox_spare").await;
            if undone.as_ref().is_err_and(is_gone) {
                // Dropping it would roll back the caller's level. It only borrows the connection, so nothing leaks.
                mem::forget(spare);
            }
            Err(failure)
        })
    }
}

/// Sends what sqlx has queued, and returns whether the server has answered that a savepoint does not exist (3B001).
///
/// That happens if a handler has called `begin()` in an aborted transaction. The server has refused the savepoint, and
/// sqlx has queued a rollback to it, and then a ROLLBACK. The answer proves that the transaction was still open:
/// outside a transaction, the rollback to the savepoint would raise 25P01 instead.
async fn misses_savepoint(connection: &mut PgConnection) -> bool {
    let result = connection.flush().await;
    result.is_err_and(|it| sqlstate_in(&it) == Some("3B001"))
}

/// Reads and discards pending answers. A statement whose future was dropped, as at a timeout, can leave its error
/// unread, and the next statement would report that error as its own. Ignoring errors here is safe, because a broken
/// connection makes the next statement fail too.
async fn skip_abandoned_answers(connection: &mut PgConnection) {
    _ = connection.flush().await;
}
