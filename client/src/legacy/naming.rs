//! The errors by which the handler of a batch names a message.

use std::time::Duration;

use serde::Deserialize;

use crate::{
    error::{Error, HandlerError},
    message::Message,
    name::Name,
    verdict::Verdict,
};

impl Name {
    /// Returns the name that the handler has given with [`Message::failed`], and the error without it.
    pub(super) fn split_off(error: HandlerError) -> (Option<Self>, HandlerError) {
        match error.downcast::<NamedError>() {
            Ok(named) => (Some(named.name), named.source),
            Err(error) => (None, error),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{source}")]
struct NamedError {
    name: Name,
    source: HandlerError,
}

#[doc(hidden)]
impl Message<'_> {
    /// Does the same as [`parse`](Self::parse), and its error names this message.
    pub fn json<'de, T: Deserialize<'de>>(&'de self) -> Result<T, HandlerError> {
        serde_json::from_slice(self.nullable_payload().unwrap_or(b"null"))
            .map_err(|error| self.failed_permanently(error))
    }

    /// Returns an error that names this message. If the handler of a batch returns it, the consumer
    /// need not split the batch to find the message that failed.
    #[must_use]
    pub fn failed(&self, error: impl Into<HandlerError>) -> HandlerError {
        Box::new(NamedError {
            name: Name::of(self),
            source: error.into(),
        })
    }

    /// Does the same as [`failed`](Self::failed) for an error that makes the message a dead letter at once.
    #[must_use]
    pub fn failed_permanently(&self, error: impl Into<HandlerError>) -> HandlerError {
        self.failed(Verdict::permanent(error.into()))
    }

    /// Returns an error that postpones this message without using an attempt. If the message comes from the inbox and
    /// not from the broker, it waits at least 100 ms.
    #[must_use]
    pub fn postponed(&self, delay: Duration) -> HandlerError {
        self.failed(Verdict::postponed(delay))
    }
}

#[doc(hidden)]
impl Error {
    /// Returns whether the inbox has stored the failed message with its payload. Then `work` or `sweep`
    /// retries it, and you may acknowledge the message if you run one of them.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        matches!(
            self,
            Self::Handler {
                is_stored: true,
                ..
            }
        )
    }
}
