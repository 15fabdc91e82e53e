//! Statements about the session of a take.

use std::time::Duration;

use super::call::{Call, number, read_json, text};
use crate::{
    driver::Value,
    error::Error,
    session::{SESSION, Session},
};

/// Returns the session without taking a message.
pub(crate) fn current<'a>() -> Call<'a, Session> {
    let sql = format!("SELECT pg_catalog.convert_from({SESSION}, 'UTF8')");
    Call::new(sql, [], read_json)
}

/// Fails if the transaction of the take has been aborted or ended.
pub(crate) fn check(session: &Session) -> Call<'_, ()> {
    Call::new(
        "SELECT (pg_catalog.pg_current_xact_id_if_assigned()::text IS NOT DISTINCT FROM $1)::text",
        [Value::Text(session.transaction.as_deref().map(Into::into))],
        |rows| {
            let ended = || Error::database("the handler has ended its transaction");
            read_json::<bool>(rows)?.then_some(()).ok_or_else(ended)
        },
    )
}

/// Ends another session if it is still in the transaction of its take, and waits up to 5 seconds
/// for that. The pid alone would not do, because a pooler gives the session to others afterwards.
pub(crate) fn end(session: &Session) -> Call<'_, ()> {
    Call::new(
        // Only the session's own role may end it.
        "SELECT pg_catalog.set_config('role', 'none', true)
             || pg_catalog.pg_terminate_backend(l.pid, 5000)::text
         FROM pg_catalog.pg_locks AS l
         WHERE l.pid = $1::integer AND l.transactionid = $2::xid8::xid AND l.mode = 'ExclusiveLock'",
        [
            number(Some(session.pid.into())),
            Value::Text(session.transaction.as_deref().map(Into::into)),
        ],
        |_| Ok(()),
    )
}

/// Limits how long each of the following statements of the transaction may run.
pub(crate) fn limit_statements<'a>(limit: Duration) -> Call<'a, ()> {
    let milliseconds = i32::try_from(limit.as_millis()).unwrap_or(i32::MAX);
    Call::new(
        "SELECT pg_catalog.set_config('statement_timeout', $1, true)",
        [text(milliseconds.max(1).to_string())],
        |_| Ok(()),
    )
}
