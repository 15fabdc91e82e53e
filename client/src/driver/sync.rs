//! The blocking driver postgres.

use postgres::Transaction;

use super::{Row, Value};
use crate::error::Error;

pub(crate) fn query(
    transaction: &mut Transaction<'_>,
    sql: &str,
    values: &[Value<'_>],
) -> Result<Vec<Row>, Error> {
    let values: Vec<_> = values.iter().map(Value::typed).collect();
    Row::all(transaction.query_typed(sql, &values))
}
