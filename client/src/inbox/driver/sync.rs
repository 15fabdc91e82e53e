//! The blocking driver postgres.

use std::future::ready;

use futures_util::future::BoxFuture;
use postgres::Transaction;

use super::{Row, Value, tokio_postgres::last_text, transaction::Statements};
use crate::inbox::error::Error;

pub(crate) fn query(
    transaction: &mut Transaction<'_>,
    sql: &str,
    values: &[Value<'_>],
) -> Result<Vec<Row>, Error> {
    let values: Vec<_> = values.iter().map(Value::typed).collect();
    Row::all(transaction.query_typed(sql, &values))
}

/// Lets `Key::process_sync` share its steps with `process`. Each method blocks, so its future is ready at the first poll.
pub(crate) struct Blocking<'c>(pub(crate) Transaction<'c>);

impl Statements for Blocking<'_> {
    fn rows<'t>(
        &'t mut self,
        sql: String,
        values: Vec<Value<'t>>,
    ) -> BoxFuture<'t, Result<Vec<Row>, Error>> {
        Box::pin(ready(query(&mut self.0, &sql, &values)))
    }

    fn script(&mut self, sql: String) -> BoxFuture<'_, Result<Option<String>, Error>> {
        let answer = self.0.simple_query(&sql);
        Box::pin(ready(answer.map(last_text).map_err(Error::database)))
    }

    fn end_with_commit<'t>(self) -> BoxFuture<'t, Result<(), Error>>
    where
        Self: 't,
    {
        Box::pin(ready(self.0.commit().map_err(Error::at_commit)))
    }

    fn end_with_rollback<'t>(self) -> BoxFuture<'t, ()>
    where
        Self: 't,
    {
        _ = self.0.rollback();
        Box::pin(ready(()))
    }
}
