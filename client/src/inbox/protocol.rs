//! The consumer protocol.

use std::{borrow::Cow, time::Duration};

use super::call::{Call, Recorded, Retries, interval, read_json, read_stored, text};
use crate::{
    delivery::{BATCH_LIMIT, Delivery, without_nul},
    driver::{Row, Value},
    error::Error,
    message::Message,
};

/// The arguments for [`Delivery::scalars`]. The NULL spares the server planning a default.
const MESSAGE: &str = r#"$1, $2, $3, $4, type => $5, "position" => $6::bigint,
    message_key => $7, headers => $8::jsonb, payload_text => NULL"#;

/// The arguments for [`Delivery::arrays`].
const MESSAGES: &str = "$1, $2, $3, $4, $5, $6::bigint[], $7, $8::jsonb[]";

/// Returns an expression that passes messages to a function, or to its twin for batches. Its value
/// is a JSON array of the results.
fn for_each<'a>(
    function: &str,
    consumer: &'a str,
    batch: &[&Delivery<'a, '_>],
) -> (String, Vec<Value<'a>>) {
    match batch {
        [one] => (
            format!("pg_catalog.json_build_array(@.{function}({MESSAGE}))"),
            one.scalars(consumer),
        ),
        _ => (
            format!("pg_catalog.to_json(@.{function}_batch({MESSAGES}))"),
            Delivery::arrays(batch, consumer),
        ),
    }
}

/// Returns `true` if you must process the message in this transaction, and then run [`done`].
/// Returns `false` if it is a duplicate, or if the inbox has stored it for [`poll`].
///
/// If this call or your code fails, roll back and run [`record_failure`].
pub fn take<'a>(consumer: &'a str, message: &'a Message<'_>) -> Call<'a, bool> {
    let sql = format!("SELECT @.inbox_take({MESSAGE})::text");
    Call::new(sql, Delivery::new(message).scalars(consumer), read_json)
}

/// Returns for each message whether its handler must run now.
pub(crate) fn take_all<'a>(consumer: &'a str, batch: &[&Delivery<'a, '_>]) -> Call<'a, Vec<bool>> {
    let (taken, values) = for_each("inbox_take", consumer, batch);
    Call::new(format!("SELECT {taken}::text"), values, read_json)
}

/// Allows the transaction of [`take`] to commit. Run it last: it fails in an aborted transaction,
/// whose COMMIT would roll back without an error.
pub fn done<'a>() -> Call<'a, ()> {
    Call::new("SELECT @.inbox_done()::text", [], |_| Ok(()))
}

/// Stores a message for [`poll`]. Returns `false` for a duplicate.
pub fn put<'a>(consumer: &'a str, message: &'a Message<'_>) -> Call<'a, bool> {
    let sql = format!("SELECT @.inbox_put({MESSAGE})::text");
    Call::new(sql, Delivery::new(message).scalars(consumer), read_json)
}

/// Returns for each message whether it is new.
pub(crate) fn put_all<'a>(consumer: &'a str, batch: &[&Delivery<'a, '_>]) -> Call<'a, Vec<bool>> {
    let (are_new, values) = for_each("inbox_put", consumer, batch);
    Call::new(format!("SELECT {are_new}::text"), values, read_json)
}

/// Stores a message whose transaction has failed. Run it in a new transaction, and acknowledge the
/// message after the commit.
///
/// Pass the `sqlstate` of a database error, so that a conflict with another transaction uses no
/// attempt.
pub fn record_failure<'a>(
    consumer: &'a str,
    message: &'a Message<'_>,
    error: &'a str,
    sqlstate: Option<&'a str>,
    retries: Retries,
) -> Call<'a, Recorded> {
    record_failure_of(consumer, &Delivery::new(message), error, sqlstate, retries)
}

pub(crate) fn record_failure_of<'a>(
    consumer: &'a str,
    delivery: &Delivery<'a, '_>,
    error: &'a str,
    sqlstate: Option<&'a str>,
    retries: Retries,
) -> Call<'a, Recorded> {
    let mut values = delivery.scalars(consumer);
    values.push(text(without_nul(error)));
    values.push(Value::Text(sqlstate.map(Cow::Borrowed)));
    values.extend(retries.values());
    let sql = format!(
        "SELECT pg_catalog.to_json(@.inbox_record_failure({MESSAGE}, error => $9, sqlstate => $10,
             max_attempts => $11::integer, backoff => $12::interval))::text"
    );
    Call::new(sql, values, read_json)
}

/// What [`poll`] returns for each message.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Polled {
    /// The message. Pass it to [`take`].
    pub message: Message<'static>,
    /// Its last lease has expired. A crash counts against every such message that the process
    /// holds, so handle only one of them at a time.
    pub is_alone: bool,
}

/// Leases up to `max_messages` stored messages that are due, those of a context in order. Commit,
/// and then [`take`] each one in a transaction of its own.
///
/// `retries` applies to messages that have crashed their consumer.
pub fn poll(
    consumer: &str,
    max_messages: usize,
    lease: Duration,
    retries: Retries,
) -> Call<'_, Vec<Polled>> {
    poll_in(Scope::All, consumer, max_messages, lease, retries)
}

/// The due messages that a poll may return.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    All,
    /// The first message of each context.
    Heads,
    Contexts(&'a [&'a str]),
}

pub(crate) fn poll_in<'a>(
    scope: Scope<'a>,
    consumer: &'a str,
    max_messages: usize,
    lease: Duration,
    retries: Retries,
) -> Call<'a, Vec<Polled>> {
    let (contexts, per_context) = match scope {
        Scope::All => (None, None),
        Scope::Heads => (None, Some("1".into())),
        Scope::Contexts(all) => (Some(all.iter().map(|&it| Some(it.into())).collect()), None),
    };
    let [attempts, backoff] = retries.values();
    Call::new(
        "SELECT pg_catalog.json_build_object(
                 'record', m.message_id, 'message_type', COALESCE(m.type, $1), 'id', m.id,
                 'context', m.context, 'position', m.\"position\", 'headers', m.headers,
                 'extra', m.alone)::text,
             m.payload, m.message_key
         FROM @.inbox_poll(
             $1, $2::integer, $3::interval, $4::integer, $5::interval, $6, $7::integer) AS m",
        [
            text(consumer),
            text(max_messages.min(BATCH_LIMIT).to_string()),
            interval(Some(lease)),
            attempts,
            backoff,
            Value::TextArray(contexts),
            Value::Text(per_context),
        ],
        |rows| rows.into_iter().map(read_polled).collect(),
    )
}

fn read_polled(row: Row) -> Result<Polled, Error> {
    let (message, is_alone) = read_stored(row)?;
    Ok(Polled { message, is_alone })
}
