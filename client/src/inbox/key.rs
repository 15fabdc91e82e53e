//! `inbox_claim` and `inbox_fail`, as methods of one value that identifies the claim for both.

use std::{borrow::Cow, time::Duration};

use serde::{Deserialize, de::DeserializeOwned};

use super::{
    call::{Call, interval, number, read_json, text},
    driver::Value,
    message::{InstanceNumber, Message},
    text::{headers, identifier, without_nul},
};

/// A claim only runs in a transaction, so it tells the inbox to skip its guard against autocommit. The server evaluates
/// the WHERE clause first.
const SKIP_GUARD: &str =
    "WHERE pg_catalog.set_config('inbox.autocommit_guard', 'off', true) IS NOT NULL";

/// Identifies one message for `inbox_claim` and `inbox_fail`.
///
/// [`process`](Self::process) calls both for you, around your work. The other methods are the single calls:
/// [`claim`](Self::claim) records the message's id, and that record is the *claim*. Use the same key for
/// [`fail`](Self::fail), which then deletes exactly that claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key<'a> {
    pub(super) consumer_or_type: &'a str,
    pub(super) id: &'a str,
    instance: Option<InstanceNumber>,
    schema: Option<&'a str>,
}

/// What [`Key::try_claim`] returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TryClaim {
    /// The message is new and is now claimed. Process it in this transaction.
    Claimed,
    /// The message has been processed.
    Duplicate,
    /// Another transaction has the message and may still roll back. Do not acknowledge it.
    InFlight,
}

impl<'a> Key<'a> {
    /// Names a message of a plain consumer, which needs no declaration.
    #[must_use]
    pub fn new(consumer: &'a str, id: &'a str) -> Self {
        Self {
            consumer_or_type: consumer,
            id,
            instance: None,
            schema: None,
        }
    }

    /// Names a message of the instance that [`sequence`](super::sequence) returns.
    ///
    /// A claim only deduplicates. It does not wait for earlier messages, and does not release messages that wait for
    /// this one. For ordering, use [`take`](super::take) or the consumer that `Inbox` makes.
    #[must_use]
    pub fn in_sequence(message_type: &'a str, id: &'a str, instance: InstanceNumber) -> Self {
        Self {
            instance: Some(instance),
            ..Self::new(message_type, id)
        }
    }

    /// Names the inbox's schema for all calls of this key, as [`Call::in_schema`] does for one.
    #[must_use]
    pub fn in_schema(mut self, schema: impl Into<Option<&'a str>>) -> Self {
        self.schema = schema.into();
        self
    }

    /// Records the message's id. Returns `true` if the id is new, and you must then process the message in this
    /// transaction. Returns `false` if the message is a duplicate.
    ///
    /// If another transaction has claimed the same id and is still open, the call waits until it ends. The call returns
    /// `true` if that transaction has rolled back or recorded a failure, and `false` if it has committed the claim.
    pub fn claim(self) -> Call<'a, bool> {
        self.claiming(match self.instance {
            None => "@.inbox_claim($1, $2)",
            Some(_) => "@.inbox_claim($1, $2, $3::bigint)",
        })
    }

    /// Claims the message without waiting for other transactions.
    pub fn try_claim(self) -> Call<'a, TryClaim> {
        self.claiming(match self.instance {
            None => "pg_catalog.to_json(@.inbox_try_claim($1, $2))",
            Some(_) => "pg_catalog.to_json(@.inbox_try_claim($1, $2, $3::bigint))",
        })
    }

    fn claiming<T: DeserializeOwned>(self, expression: &str) -> Call<'a, T> {
        let sql = format!("SELECT {expression}::text {SKIP_GUARD}");
        Call::new(sql, self.values(), read_json).in_schema(self.schema)
    }

    /// Returns a statement that claims the message, and selects one of two expressions. It has no parameters, so other
    /// statements can follow it in the same request. The names are in hexadecimal, which no character can break out of.
    pub(super) fn claim_sql(self, if_new: &str, if_duplicate: &str) -> String {
        let [name, id] = [self.consumer_or_type, self.id].map(|it| {
            let digits = hex::encode(&*identifier(it));
            format!("pg_catalog.convert_from(pg_catalog.decode('{digits}', 'hex'), 'UTF8')")
        });
        let instance = self.instance.map(|it| format!(", '{}'::bigint", it.0));
        let claim = format!(
            "@.inbox_claim({name}, {id}{})",
            instance.unwrap_or_default()
        );
        let sql =
            format!("SELECT CASE WHEN {claim} THEN {if_new} ELSE {if_duplicate} END {SKIP_GUARD}");
        Call::new(sql, [], |_| Ok(())).in_schema(self.schema).sql()
    }

    /// Stores the message as FAILED and deletes its claim, so that a resend is processed. Until then, the message is a
    /// dead letter. Returns `false` if the inbox knows the message as processed or skipped.
    ///
    /// Run it in the transaction that has won the claim, after rolling the work back to a savepoint, and commit. If you
    /// have rolled back the whole transaction, claim again first, because another delivery may have succeeded since.
    /// A plain consumer's call fails with 55000 if another transaction has committed the claim. With an instance, it
    /// does so if that transaction has just taken over after waiting for a claim.
    ///
    /// It stores no payload, so an operator cannot retry the dead letter. To allow that, use
    /// [`fail_with`](Self::fail_with).
    pub fn fail(self, error: &'a str) -> Call<'a, bool> {
        self.failure(error, None, None)
    }

    /// Does the same as [`fail`](Self::fail), and stores the payload, the broker's key, the headers and the position of
    /// `content`. The type, id and context of `content` are ignored. A tombstone is stored as one, and can be retried.
    ///
    /// With `retry_after`, [`next`](super::next()) hands the message out again after that time.
    pub fn fail_with(
        self,
        error: &'a str,
        content: &'a Message<'_>,
        retry_after: Option<Duration>,
    ) -> Call<'a, bool> {
        self.failure(error, Some(content), retry_after)
    }

    fn failure(
        self,
        error: &'a str,
        content: Option<&'a Message<'_>>,
        retry_after: Option<Duration>,
    ) -> Call<'a, bool> {
        let sql = "SELECT @.inbox_fail(
             $1, $2, $3::bigint, $4, $5::interval, $6, $7, $8::jsonb, $9::bigint)::text";
        let mut values = self.values();
        if self.instance.is_none() {
            values.push(number(None));
        }
        values.extend([
            text(without_nul(error)),
            interval(retry_after),
            Value::Bytes(content.and_then(Message::nullable_payload)),
            Value::Bytes(content.and_then(|it| it.key.as_deref())),
            Value::Text(content.and_then(failure_headers)),
            number(content.and_then(|it| it.position)),
        ]);
        Call::new(sql, values, read_json).in_schema(self.schema)
    }

    /// Returns the parameters $1 and $2, and $3 if there is an instance.
    fn values(self) -> Vec<Value<'a>> {
        let names = [self.consumer_or_type, self.id].map(|it| text(identifier(it)));
        let instance = self.instance.map(|it| number(Some(it.0)));
        names.into_iter().chain(instance).collect()
    }
}

/// `inbox_fail` takes a NULL payload for a tombstone only beside a key or headers, so one that has neither gets empty
/// headers.
fn failure_headers(message: &Message<'_>) -> Option<Cow<'static, str>> {
    let is_bare = message.nullable_payload().is_none() && message.key.is_none();
    headers(&message.headers).or_else(|| is_bare.then_some("{}".into()))
}
