//! A message as the arguments of the SQL functions.

use std::{borrow::Cow, sync::atomic::AtomicBool};

use super::{
    driver::Value,
    message::Message,
    text::{headers, identifier},
};

/// The most messages that the inbox accepts or returns in one call.
pub(crate) const BATCH_LIMIT: usize = 10_000;

/// A message from the broker or from a poll, and what the inbox is told about it.
pub(crate) struct Delivery<'a, 'm> {
    /// What the handler gets.
    pub(crate) message: &'a Message<'m>,
    pub(crate) id: Cow<'a, str>,
    /// The context by which the inbox orders the message.
    pub(crate) context: Option<Cow<'a, str>>,
    pub(crate) message_type: Option<Cow<'a, str>>,
    pub(crate) position: Option<i64>,
    pub(crate) headers: Option<Cow<'a, str>>,
    /// Whether payload, key and headers are left out, because the inbox has them.
    pub(crate) is_stored: bool,
    /// Whether a poll has returned the message.
    #[cfg_attr(not(feature = "consumer"), expect(dead_code))]
    pub(crate) is_leased: bool,
    /// The `suspicion` of its job.
    #[cfg_attr(not(feature = "consumer"), expect(dead_code))]
    pub(crate) suspicion: Option<&'a AtomicBool>,
}

impl<'a, 'm> Delivery<'a, 'm> {
    pub(crate) fn new(message: &'a Message<'m>) -> Self {
        Self::with(message, false)
    }

    /// Leaves out the content of a message that this consumer has polled.
    pub(crate) fn to(consumer: &str, message: &'a Message<'m>) -> Self {
        Self::with(message, message.is_polled_by(consumer))
    }

    pub(crate) fn with(message: &'a Message<'m>, is_leased: bool) -> Self {
        // Always send a tombstone's content. If `inbox_fail` has stored a message without a payload, a poll returns it
        // as a tombstone, and the inbox then treats its delivery as a new message.
        let is_stored = is_leased && message.record.is_some() && !message.is_tombstone;
        let has_type = !message.message_type.is_empty();
        Self {
            message,
            id: identifier(&message.id),
            context: message.context.as_deref().map(identifier),
            message_type: has_type.then(|| identifier(&message.message_type)),
            position: message.position,
            headers: (!is_stored).then(|| headers(&message.headers)).flatten(),
            is_stored,
            is_leased,
            suspicion: None,
        }
    }

    pub(crate) fn payload(&self) -> Option<&'a [u8]> {
        self.message.nullable_payload().filter(|_| !self.is_stored)
    }

    pub(crate) fn message_key(&self) -> Option<&'a [u8]> {
        self.message.key.as_deref().filter(|_| !self.is_stored)
    }

    /// Returns the parameters $1 to $8: consumer, id, context, payload, type, position, key and headers.
    pub(crate) fn scalars(&self, consumer: &'a str) -> Vec<Value<'a>> {
        vec![
            Value::Text(Some(consumer.into())),
            Value::Text(Some(self.id.clone())),
            Value::Text(self.context.clone()),
            Value::Bytes(self.payload()),
            Value::Text(self.message_type.clone()),
            Value::Text(self.position.map(|it| it.to_string().into())),
            Value::Bytes(self.message_key()),
            Value::Text(self.headers.clone()),
        ]
    }
}
