//! sqlx.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{
    AssertSqlSafe, Connection, PgConnection, Postgres, Row as _, Transaction, postgres::PgRow,
};

use super::{Driver, Executor, Row, Value};
use crate::{
    deadline::{DEADLINE, within},
    error::Error,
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
    type Handle<'t> = &'t mut PgConnection;

    fn begin(&mut self) -> BoxFuture<'_, Result<Transaction<'_, Postgres>, Error>> {
        Box::pin(within(DEADLINE, async {
            // A statement whose future was dropped, as at a timeout, has left its error unread, and
            // BEGIN would report it. A broken connection fails again below.
            _ = self.flush().await;
            Connection::begin(self).await.map_err(Error::database)
        }))
    }

    fn handle<'t>(transaction: &'t mut Transaction<'_, Postgres>) -> &'t mut PgConnection {
        transaction
    }

    fn commit<'c>(
        mut transaction: Self::Transaction<'c>,
        check: String,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            sqlx::raw_sql(AssertSqlSafe(check))
                .execute(&mut *transaction)
                .await
                .map_err(Error::database)?;
            transaction.commit().await.map_err(Error::at_commit)
        })
    }

    fn autocommit<'c>(
        &'c mut self,
        sql: String,
        values: Vec<Value<'c>>,
        limit: Option<Duration>,
    ) -> BoxFuture<'c, Result<Vec<Row>, Error>> {
        Box::pin(within(limit, async move {
            // sqlx prepares a statement in one round trip and runs it in another. Outside a
            // transaction, PgBouncer could send them to different sessions.
            let mut transaction = Driver::begin(self).await?;
            let rows = Self::handle(&mut transaction).query(sql, values).await?;
            transaction.commit().await.map_err(Error::at_commit)?;
            Ok(rows)
        }))
    }

    /// sqlx cannot close a borrowed connection. Its pool only takes one back that has answered a ping.
    fn abandon(&mut self) {}
}
