//! tokio-postgres.

use std::{mem, time::Duration};

use futures_util::future::BoxFuture;
use tokio_postgres::{
    Client, NoTls, Transaction,
    types::{ToSql, Type},
};

use super::{Driver, Executor, Row, Value};
use crate::{
    deadline::{DEADLINE, within},
    error::Error,
};

impl Value<'_> {
    /// Returns the parameter with its type. So the server can run the statement in the same round
    /// trip in which it learns of it, and nothing is prepared by name.
    pub(super) fn typed(&self) -> (&(dyn ToSql + Sync), Type) {
        match self {
            Self::Text(value) => (value, Type::TEXT),
            Self::Bytes(value) => (value, Type::BYTEA),
            Self::TextArray(value) => (value, Type::TEXT_ARRAY),
            Self::BytesArray(value) => (value, Type::BYTEA_ARRAY),
        }
    }
}

impl Row {
    pub(super) fn all(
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
    type Handle<'t> = &'t Transaction<'t>;

    fn begin(&mut self) -> BoxFuture<'_, Result<Transaction<'_>, Error>> {
        Box::pin(within(DEADLINE, async {
            self.transaction().await.map_err(Error::database)
        }))
    }

    fn handle<'t>(transaction: &'t mut Transaction<'_>) -> &'t Transaction<'t> {
        transaction
    }

    fn commit<'c>(
        transaction: Self::Transaction<'c>,
        check: String,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(async move {
            let commit = format!("{check}; COMMIT");
            transaction
                .batch_execute(&commit)
                .await
                .map_err(Error::at_commit)?;
            // The transaction is over. Its destructor does not know that and would send ROLLBACK.
            mem::forget(transaction);
            Ok(())
        })
    }

    fn autocommit<'c>(
        &'c mut self,
        sql: String,
        values: Vec<Value<'c>>,
        limit: Option<Duration>,
    ) -> BoxFuture<'c, Result<Vec<Row>, Error>> {
        Box::pin(within(limit, async move {
            if limit.is_none() {
                // Sent together with the statement, it could make PgBouncer release the session too early.
                within(DEADLINE, async {
                    self.batch_execute("").await.map_err(Error::database)
                })
                .await?;
            }
            let values: Vec<_> = values.iter().map(Value::typed).collect();
            Row::all(self.query_typed(&sql, &values).await)
        }))
    }

    fn abandon(&mut self) {
        let token = self.cancel_token();
        // This fails if the connection requires TLS.
        tokio::spawn(
            async move { tokio::time::timeout(DEADLINE, token.cancel_query(NoTls)).await },
        );
        // The crate `postgres` closes its client in this way. Pools then see `is_closed()`.
        self.__private_api_close();
    }
}
