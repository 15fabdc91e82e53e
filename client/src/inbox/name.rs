//! How a handler's error names one of its messages.

use super::{message::Message, text::identifier};

/// The type, id and context of a message, as the inbox stores them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Name(String, String, Option<String>);

impl Name {
    pub(crate) fn of(message: &Message<'_>) -> Self {
        let context = message.context.as_deref().map(|it| identifier(it).into());
        Self(
            identifier(&message.message_type).into(),
            identifier(&message.id).into(),
            context,
        )
    }
}
