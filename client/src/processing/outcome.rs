//! The outcome of a message (W5).

use std::fmt;

/// What has become of a message. Acknowledge it after each of these, because the inbox has it.
///
/// `Display` shows the names that all clients use, such as `not_taken`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The handler's writes have been committed.
    Processed,
    /// The message is a duplicate, or it has to wait for earlier messages and the inbox has stored it.
    NotTaken,
    /// The handler has failed, and the workers will try again.
    Retry,
    /// The workers will get the message later, and no attempt was used: the handler has asked for
    /// that, or there was an outage.
    Postponed,
    /// The message has failed too often or permanently, or is invalid. It waits for an operator.
    DeadLetter,
}

impl Outcome {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Processed => "processed",
            Self::NotTaken => "not_taken",
            Self::Retry => "retry",
            Self::Postponed => "postponed",
            Self::DeadLetter => "dead_letter",
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
