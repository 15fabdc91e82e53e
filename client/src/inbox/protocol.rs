//! The calls that only a [`Consumer`] makes: the consumer protocol, and batches.

use std::borrow::Cow;

use serde::Deserialize;

use super::{Call, Received, headers, interval, qualify, read_json, read_stored, text};
use crate::{
    Consumer, Error, InstanceNumber, Message,
    consumer::Kind,
    delivery::Delivery,
    driver::{Row, Value},
};

/// The inbox accepts and returns no more messages in one call.
pub(crate) const BATCH_LIMIT: usize = 10_000;

/// A message as the SQL functions get it.
struct Arguments<'a> {
    id: Cow<'a, str>,
    context: Option<Cow<'a, str>>,
    payload: Option<&'a [u8]>,
    message_type: Option<Cow<'a, str>>,
    position: Option<Cow<'a, str>>,
    key: Option<&'a [u8]>,
    headers: Option<Cow<'a, str>>,
}

impl<'a> Arguments<'a> {
    fn new(consumer: &Consumer, delivery: Delivery<'a, '_>) -> Self {
        let message = delivery.message;
        let is_protocol = consumer.kind == Kind::Protocol;
        let has_envelope = !is_protocol && delivery.context.is_none();
        // The server refuses a text with NUL, so the inbox could not even store a dead letter.
        let text = |it: &'a str| {
            if is_protocol {
                without_nul(it)
            } else {
                it.into()
            }
        };
        let has_type = !has_envelope && !message.message_type.is_empty();
        Self {
            id: text(&message.id),
            context: delivery.context.map(text),
            payload: message.nullable_payload(),
            message_type: has_type.then(|| text(&message.message_type)),
            position: message
                .position
                .filter(|_| !has_envelope)
                .map(|it| it.to_string().into()),
            key: message.key.as_deref(),
            headers: if has_envelope {
                headers(&message.envelope())
            } else {
                headers(&message.headers)
            },
        }
    }
}

fn without_nul(text: &str) -> Cow<'_, str> {
    if text.contains('\0') {
        text.replace('\0', "\u{fffd}").into()
    } else {
        text.into()
    }
}

/// Returns the parameters $1 to $8: consumer, id, context, payload, type, position, key and headers.
fn scalars<'a>(consumer: &'a Consumer, delivery: Delivery<'a, '_>) -> Vec<Value<'a>> {
    let it = Arguments::new(consumer, delivery);
    vec![
        text(&consumer.name),
        text(it.id),
        Value::Text(it.context),
        Value::Bytes(it.payload),
        Value::Text(it.message_type),
        Value::Text(it.position),
        Value::Bytes(it.key),
        Value::Text(it.headers),
    ]
}

/// Returns the same for many messages, as parallel arrays.
fn arrays<'a>(consumer: &'a Consumer, batch: &[Delivery<'a, '_>]) -> Vec<Value<'a>> {
    let (ids, contexts, payloads, types, positions, keys, headers) = batch
        .iter()
        .map(|&delivery| Arguments::new(consumer, delivery))
        .map(|it| {
            (
                Some(it.id),
                it.context,
                it.payload,
                it.message_type,
                it.position,
                it.key,
                it.headers,
            )
        })
        .collect();
    let texts = |values| Value::TextArray(Some(values));
    vec![
        text(&consumer.name),
        texts(ids),
        texts(contexts),
        Value::BytesArray(payloads),
        texts(types),
        texts(positions),
        Value::BytesArray(keys),
        texts(headers),
    ]
}

/// Returns the parameters `max_attempts` and `backoff`.
fn retries(consumer: &Consumer) -> [Value<'static>; 2] {
    let attempts = i32::try_from(consumer.give_up_after.max(1)).unwrap_or(i32::MAX);
    [
        text(attempts.to_string()),
        interval(Some(consumer.retry_after)),
    ]
}

/// Returns for each message whether its handler must run now. The last NULL spares the server
/// planning the default of `payload_text`.
pub(crate) fn take<'a>(consumer: &'a Consumer, batch: &[Delivery<'a, '_>]) -> Call<'a, Vec<bool>> {
    if let [delivery] = *batch {
        let sql = "SELECT pg_catalog.json_build_array(@.inbox_take(
            $1, $2, $3, $4, $5, $6::bigint, $7, $8::jsonb, NULL))::text";
        return Call::new(sql, scalars(consumer, delivery), read_json);
    }
    let sql = "SELECT pg_catalog.to_json(@.inbox_take_batch(
        $1, $2, $3, $4, $5, $6::bigint[], $7, $8::jsonb[]))::text";
    Call::new(sql, arrays(consumer, batch), read_json)
}

/// Returns the statement that allows the commit after [`take`].
pub(crate) fn done(consumer: &Consumer) -> String {
    qualify("SELECT @.inbox_done()", consumer.schema.as_deref())
}

/// Returns for each message whether it is new.
pub(crate) fn put<'a>(consumer: &'a Consumer, batch: &[Delivery<'a, '_>]) -> Call<'a, Vec<bool>> {
    if let [delivery] = *batch {
        let sql = "SELECT pg_catalog.json_build_array(@.inbox_put(
            $1, $2, $3, $4, $5, $6::bigint, $7, $8::jsonb, NULL))::text";
        return Call::new(sql, scalars(consumer, delivery), read_json);
    }
    let sql = "SELECT pg_catalog.to_json(@.inbox_put_batch(
        $1, $2, $3, $4, $5, $6::bigint[], $7, $8::jsonb[]))::text";
    Call::new(sql, arrays(consumer, batch), read_json)
}

pub(crate) fn receive_batch<'a>(
    consumer: &'a Consumer,
    batch: &[Delivery<'a, '_>],
) -> Call<'a, Vec<Received>> {
    let sql = "SELECT pg_catalog.json_agg(r)::text
        FROM @.inbox_receive_batch($5, $2, $3, $4, $7, $8::jsonb[], $6::bigint[]) AS r";
    Call::new(sql, arrays(consumer, batch), read_json)
}

/// What has become of a failure.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Recorded {
    Retry,
    DeadLetter,
    Ignored,
}

/// Records a failure. Also returns the instance to drain if the message is now a dead letter.
pub(crate) fn record_failure<'a>(
    consumer: &'a Consumer,
    delivery: Delivery<'a, '_>,
    error: &'a str,
    sqlstate: Option<&'a str>,
) -> Call<'a, (Recorded, Option<InstanceNumber>)> {
    let mut values = scalars(consumer, delivery);
    values.push(text(without_nul(error)));
    values.extend(retries(consumer));
    let sql = if delivery.uses_take {
        values.push(Value::Text(sqlstate.map(Cow::Borrowed)));
        "SELECT pg_catalog.json_build_array(@.inbox_record_failure(
             $1, $2, $3, $4, $9, $5, $6::bigint, $7, $8::jsonb,
             max_attempts => $10::integer, backoff => $11::interval, sqlstate => $12), NULL)::text"
    } else {
        "SELECT pg_catalog.json_build_array(f.result, f.sequence_instance_id)::text
         FROM @.inbox_fail_attempt(
             $1, $2, $3, $4, $9, $5, $6::bigint, $7, $8::jsonb, $10::integer, $11::interval) AS f"
    };
    Call::new(sql, values, read_json)
}

/// The due messages that a poll may return.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    All,
    /// The first message of each context.
    Heads,
    Contexts(&'a [&'a str]),
}

/// A stored message on which this process has a lease.
pub(crate) struct Polled {
    pub(crate) message: Message<'static>,
    /// `false` for a plain message, even if its envelope has a context.
    is_ordered: bool,
    /// Its last lease has expired, and another crash will count against it.
    pub(crate) is_alone: bool,
}

impl Polled {
    fn read(row: Row) -> Result<Self, Error> {
        let (message, is_alone) = read_stored(row)?;
        Ok(Self {
            is_ordered: message.context.is_some(),
            message: message.without_envelope(),
            is_alone,
        })
    }

    pub(crate) fn delivery(&self) -> Delivery<'_, 'static> {
        Delivery {
            message: &self.message,
            context: self.message.context.as_deref().filter(|_| self.is_ordered),
            uses_take: true,
        }
    }
}

pub(crate) fn poll<'a>(
    consumer: &'a Consumer,
    count: usize,
    scope: Scope<'a>,
) -> Call<'a, Vec<Polled>> {
    let (contexts, per_context) = match scope {
        Scope::All => (None, None),
        Scope::Heads => (None, Some("1".into())),
        Scope::Contexts(all) => (Some(all.iter().map(|&it| Some(it.into())).collect()), None),
    };
    let [attempts, backoff] = retries(consumer);
    Call::new(
        "SELECT pg_catalog.json_build_object(
                 'record', m.message_id, 'message_type', COALESCE(m.type, $1), 'id', m.id,
                 'context', m.context, 'position', m.\"position\", 'headers', m.headers,
                 'extra', m.alone)::text,
             m.payload, m.message_key
         FROM @.inbox_poll(
             $1, $2::integer, $3::interval, $4::integer, $5::interval, $6, $7::integer) AS m",
        [
            text(&consumer.name),
            text(count.min(BATCH_LIMIT).to_string()),
            interval(Some(consumer.lease)),
            attempts,
            backoff,
            Value::TextArray(contexts),
            Value::Text(per_context),
        ],
        |rows| rows.into_iter().map(Polled::read).collect(),
    )
    .in_schema(consumer.schema.as_deref())
}
