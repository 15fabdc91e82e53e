//! The inbox's functions, for transactions that you open and commit yourself.
//!
//! Each function returns a [`Call`]. Run it on the transaction in which you process the message,
//! and acknowledge the message only after the commit.
//!
//! ```no_run
//! use sequential_inbox_client::inbox;
//!
//! # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let transaction = client.transaction().await?;
//! if inbox::claim("billing", "evt-7").run(&transaction).await? {
//!     transaction.execute("UPDATE account SET balance = balance - 10", &[]).await?;
//! }
//! transaction.commit().await?;
//! # Ok(())
//! # }
//! ```

pub(crate) mod protocol;

use std::{borrow::Cow, fmt, time::Duration};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value as Json, json};

use crate::{
    Error, InstanceNumber, Message, RecordNumber,
    driver::{CHECK_TRANSACTION, Driver, Executor, Row, Value},
    error::Conflicts,
};

/// A call of one of the inbox's functions. It does nothing until it is run.
#[must_use = "a call does nothing until it is run"]
pub struct Call<'a, T> {
    /// The placeholder `@.` stands for the schema.
    sql: &'static str,
    schema: Option<&'a str>,
    values: Vec<Value<'a>>,
    read: fn(Vec<Row>) -> Result<T, Error>,
}

impl<'a, T> Call<'a, T> {
    fn new(
        sql: &'static str,
        values: impl Into<Vec<Value<'a>>>,
        read: fn(Vec<Row>) -> Result<T, Error>,
    ) -> Self {
        Self {
            sql,
            schema: None,
            values: values.into(),
            read,
        }
    }

    /// Calls the function in this schema. By default, the `search_path` decides. Name the schema if
    /// others can create objects in a schema of your `search_path`.
    pub fn in_schema(mut self, schema: impl Into<Option<&'a str>>) -> Self {
        self.schema = schema.into();
        self
    }

    /// Runs the call. It takes one round trip with tokio-postgres, also through PgBouncer.
    ///
    /// With tokio-postgres, pass `&transaction`. With sqlx, pass `&mut *transaction`.
    ///
    /// # Errors
    ///
    /// The database reports an error. Then the transaction is aborted, and you can only roll back.
    pub async fn run<E: Executor<'a>>(self, executor: E) -> Result<T, Error> {
        let sql = self.sql();
        (self.read)(executor.query(sql, self.values).await?)
    }

    /// Does the same with a transaction of the blocking driver.
    ///
    /// ```no_run
    /// use sequential_inbox_client::inbox;
    ///
    /// # fn example(mut client: postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut transaction = client.transaction()?;
    /// if inbox::claim("billing", "evt-7").run_sync(&mut transaction)? {
    ///     transaction.execute("UPDATE account SET balance = balance - 10", &[])?;
    /// }
    /// transaction.commit()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The same as those of [`run`](Self::run).
    #[cfg(feature = "sync")]
    pub fn run_sync(self, transaction: &mut postgres::Transaction<'_>) -> Result<T, Error> {
        (self.read)(crate::driver::sync::query(
            transaction,
            &self.sql(),
            &self.values,
        )?)
    }

    /// Runs the call in a transaction of its own, and again after a conflict.
    pub(crate) async fn autocommit(self, connection: &mut impl Driver) -> Result<T, Error> {
        let mut conflicts = Conflicts::new();
        loop {
            match connection.autocommit(self.sql(), self.values.clone()).await {
                Err(error) if conflicts.may_retry(&error).await => {}
                rows => return (self.read)(rows?),
            }
        }
    }

    fn sql(&self) -> String {
        qualify(self.sql, self.schema)
    }
}

fn qualify(sql: &str, schema: Option<&str>) -> String {
    let schema = schema.map(|name| format!("\"{}\".", name.replace('"', "\"\"")));
    sql.replace("@.", &schema.unwrap_or_default())
}

impl<T> fmt::Debug for Call<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Call({})", self.sql())
    }
}

fn text<'a>(value: impl Into<Cow<'a, str>>) -> Value<'a> {
    Value::Text(Some(value.into()))
}

fn number(value: Option<i64>) -> Value<'static> {
    Value::Text(value.map(|value| value.to_string().into()))
}

fn interval(value: Option<Duration>) -> Value<'static> {
    Value::Text(value.map(|it| format!("{} microseconds", it.as_micros()).into()))
}

/// Postgres can store no NUL character. Headers may have one, so it is replaced.
fn headers(value: &Json) -> Option<Cow<'static, str>> {
    if value.is_null() {
        return None;
    }
    let json = value.to_string();
    // An escaped backslash can stand before a `u0000` that means these five letters.
    let parts = json
        .split(r"\\")
        .map(|part| part.replace(r"\u0000", r"\ufffd"));
    Some(parts.collect::<Vec<_>>().join(r"\\").into())
}

fn read_json<T: DeserializeOwned>(rows: Vec<Row>) -> Result<T, Error> {
    let json = rows.first().map_or("null", |row| &row.json);
    Ok(serde_json::from_str(json)?)
}

/// Claims a message for a plain consumer. Returns `true` if the message is yours, and `false` if it
/// is a duplicate.
///
/// If another transaction has the same message, the call waits until that transaction ends.
pub fn claim<'a>(consumer: &'a str, id: &'a str) -> Call<'a, bool> {
    Call::new(
        "SELECT @.inbox_claim($1, $2)::text",
        [text(consumer), text(id)],
        read_json,
    )
}

/// What [`try_claim`] returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TryClaim {
    /// The message is yours.
    Claimed,
    /// The message has been processed.
    Duplicate,
    /// Another transaction has the message and may still roll back. Do not acknowledge it.
    InFlight,
}

/// Claims a message for a plain consumer without waiting for other transactions.
pub fn try_claim<'a>(consumer: &'a str, id: &'a str) -> Call<'a, TryClaim> {
    Call::new(
        "SELECT pg_catalog.to_json(@.inbox_try_claim($1, $2))::text",
        [text(consumer), text(id)],
        read_json,
    )
}

/// Claims many messages for a plain consumer. Returns a value for each id, in the same order.
pub fn claim_batch<'a>(consumer: &'a str, ids: &[impl AsRef<str>]) -> Call<'a, Vec<bool>> {
    let ids: Vec<&str> = ids.iter().map(AsRef::as_ref).collect();
    Call::new(
        "SELECT pg_catalog.to_json(@.inbox_claim_batch(
             $1, ARRAY(SELECT pg_catalog.json_array_elements_text($2::json))))::text",
        [text(consumer), text(json!(ids).to_string())],
        read_json,
    )
}

/// Adds attributes to the claim of a plain consumer, for example the result of its handler.
/// [`lookup`] returns them. Returns `false` if there is no such claim.
pub fn annotate<'a>(consumer: &'a str, id: &'a str, attributes: &Json) -> Call<'a, bool> {
    Call::new(
        "SELECT @.inbox_annotate($1, $2, $3::jsonb)::text",
        [text(consumer), text(id), text(attributes.to_string())],
        read_json,
    )
}

/// What [`lookup`] returns.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Known {
    /// `CLAIMED`, `PROCESSED`, `WAITING`, `READY`, `FAILED` or `SKIPPED`.
    pub state: String,
    /// The sequence instance. `None` for a plain consumer's message.
    #[serde(rename = "sequence_instance_id")]
    pub instance: Option<InstanceNumber>,
    /// How often the message has failed, if it is stored.
    pub attempts: Option<u32>,
    /// The last error.
    pub last_error: Option<String>,
    /// What [`annotate`] added.
    pub attributes: Option<Json>,
}

/// Returns what the inbox knows about a message: nothing, or one entry. There are two entries if a
/// plain consumer has the name of a message type.
///
/// The first argument is the plain consumer, or the message type of a sequence.
pub fn lookup<'a>(consumer_or_type: &'a str, id: &'a str) -> Call<'a, Vec<Known>> {
    Call::new(
        "SELECT COALESCE(pg_catalog.json_agg(k), '[]')::text FROM @.inbox_lookup($1, $2) AS k",
        [text(consumer_or_type), text(id)],
        read_json,
    )
}

/// Returns the sequence instance of a context, and creates it if there is none.
pub fn sequence<'a>(name: &'a str, context: &'a str) -> Call<'a, InstanceNumber> {
    Call::new(
        "SELECT @.inbox_sequence($1, $2)::text",
        [text(name), text(context)],
        read_json,
    )
}

/// Returns the sequence to which a message type belongs.
/// The name of a sequence without types stands for its type.
pub(crate) fn sequence_of(message_type: &str) -> Call<'_, String> {
    Call::new(
        "SELECT pg_catalog.to_json(COALESCE(
             (SELECT t.sequence_name FROM @.sequence_message_type AS t WHERE t.message_type = $1),
             $1))::text",
        [text(message_type)],
        read_json,
    )
}

/// What to do with a message that the inbox has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// It is the message's turn: process it in this transaction.
    Process,
    /// The message waits for its predecessors. The inbox has stored it.
    Buffered,
    /// The inbox has received the message before.
    Duplicate,
    /// The message can never be processed in order. The inbox has stored it as a dead letter.
    Rejected,
    /// The message has no context. The inbox has done nothing: [`claim`] it.
    Direct,
    /// Another transaction has the message or its instance. Only [`try_receive`] returns this. Do
    /// not acknowledge the message.
    InFlight,
}

/// What [`receive`] returns.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Received {
    /// What to do with the message.
    pub decision: Decision,
    /// Why, in words.
    pub reason: Option<String>,
    /// The message's sequence instance.
    #[serde(rename = "sequence_instance_id")]
    pub instance: Option<InstanceNumber>,
    /// The message's number, if it is stored.
    #[serde(rename = "message_id")]
    pub record: Option<RecordNumber>,
    /// Whether the instance has a message that is ready: call [`next()`] after the commit.
    pub released: bool,
}

/// Receives a message of a declared sequence.
///
/// If another transaction has the same message or its instance, the call waits until that
/// transaction ends.
pub fn receive<'a>(message: &'a Message<'_>) -> Call<'a, Received> {
    receive_with(message, "true")
}

/// Receives a message of a declared sequence without waiting for other transactions.
pub fn try_receive<'a>(message: &'a Message<'_>) -> Call<'a, Received> {
    receive_with(message, "false")
}

fn receive_with<'a>(message: &'a Message<'_>, wait: &'static str) -> Call<'a, Received> {
    Call::new(
        "SELECT pg_catalog.to_json(r)::text FROM @.inbox_receive(
             $1, $2, $3, $4, $5, $6::jsonb, $7::bigint, $8::boolean) AS r",
        [
            text(&*message.message_type),
            text(&*message.id),
            Value::Text(message.context.as_deref().map(Cow::Borrowed)),
            Value::Bytes(message.nullable_payload()),
            Value::Bytes(message.key.as_deref()),
            Value::Text(headers(&message.headers)),
            number(message.position),
            text(wait),
        ],
        read_json,
    )
}

/// What [`next()`] returns.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Next {
    /// The message. Process it in this transaction.
    pub message: Message<'static>,
    /// The message's sequence instance, if it has another message that is ready.
    pub released: Option<InstanceNumber>,
}

/// Hands out a stored message that can be processed now, and marks it as processed in this
/// transaction. Returns `None` if there is none.
///
/// `owner` is the name of the sequence or of the plain consumer. Without an instance, the call
/// passes over everything that other transactions have.
pub fn next(owner: &str, instance: Option<InstanceNumber>) -> Call<'_, Option<Next>> {
    Call::new(
        "SELECT pg_catalog.json_build_object(
                 'record', m.message_id, 'message_type', m.message_type, 'id', m.idempotence_id,
                 'context', m.context_id, 'position', m.\"position\", 'headers', m.headers,
                 'extra', CASE WHEN m.released THEN m.sequence_instance_id END)::text,
             m.payload, m.message_key
         FROM @.inbox_next($1::bigint, ARRAY[$2]) AS m",
        [number(instance.map(|instance| instance.0)), text(owner)],
        |mut rows| rows.pop().map(read_next).transpose(),
    )
}

fn read_next(row: Row) -> Result<Next, Error> {
    let (message, released) = read_stored(row)?;
    Ok(Next {
        message: message.without_envelope(),
        released,
    })
}

/// Reads a stored message, and the field `extra` of its row.
fn read_stored<T: DeserializeOwned>(mut row: Row) -> Result<(Message<'static>, T), Error> {
    #[derive(Deserialize)]
    struct Stored<T> {
        record: RecordNumber,
        message_type: String,
        id: String,
        context: Option<String>,
        position: Option<i64>,
        headers: Json,
        extra: T,
    }
    let stored: Stored<T> = serde_json::from_str(&row.json)?;
    let key = row.bytes.pop().flatten();
    let payload = row.bytes.pop().flatten();
    let message = Message {
        is_tombstone: payload.is_none(),
        context: stored.context.map(Cow::Owned),
        position: stored.position,
        key: key.map(Cow::Owned),
        headers: stored.headers,
        record: Some(stored.record),
        ..Message::new(stored.message_type, stored.id, payload.unwrap_or_default())
    };
    Ok((message, stored.extra))
}

/// Records that a message has failed, and gives its claim back. Call it in a new transaction, after
/// you have rolled back the one that failed. Returns `false` if the message has been processed.
///
/// With `retry_after`, [`next()`] hands the message out again when this time is over. Without it,
/// the message is a dead letter.
///
/// For a plain consumer, the message type must be its name, and there is no instance. Claim the
/// message first: the inbox cannot tell whether the owner of another claim has succeeded.
pub fn fail<'a>(
    message: &'a Message<'_>,
    instance: Option<InstanceNumber>,
    error: &'a str,
    retry_after: Option<Duration>,
) -> Call<'a, bool> {
    Call::new(
        "SELECT @.inbox_fail(
             $1, $2, $3::bigint, $4, $5::interval, $6, $7, $8::jsonb, $9::bigint)::text",
        [
            text(&*message.message_type),
            text(&*message.id),
            number(instance.map(|instance| instance.0)),
            text(error.replace('\0', "\u{fffd}")),
            interval(retry_after),
            Value::Bytes(message.nullable_payload()),
            Value::Bytes(message.key.as_deref()),
            Value::Text(headers(&message.headers)),
            number(message.position),
        ],
        read_json,
    )
}

/// The inbox as an SQL file. It runs in any database, without an extension.
const INSTALL: &str = include_str!("../inbox.sql");

/// Installs the inbox into the current schema, or upgrades it. This is for databases in which you
/// cannot create the extension. Several processes may do this at the same time.
///
/// ```no_run
/// # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
/// sequential_inbox_client::inbox::install(&mut client).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// The role must own the schema's tables or be allowed to create them.
pub async fn install<C, P>(connection: &mut C) -> Result<(), Error>
where
    C: crate::Connection<P>,
{
    let mut transaction = connection.driver().begin().await?;
    let lock =
        "SELECT pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtext('sequential_inbox'))::text";
    for sql in [lock, INSTALL] {
        C::Driver::handle(&mut transaction)
            .query(sql.to_owned(), Vec::new())
            .await?;
    }
    C::Driver::commit(transaction, CHECK_TRANSACTION.to_owned()).await
}
