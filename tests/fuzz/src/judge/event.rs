//! What an answer means for a message.

use super::{Judge, Place};
use crate::{
    history::{Call, Via},
    message::{Context, Delivery, Message, NO_CONTEXT, parse_delivery},
    world::Answer,
};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fate {
    /// The broker's delivery was handled.
    Accepted,
    /// The stored message was handled.
    HandedOut,
    /// The inbox has it now, and will hand it out or show it to an operator.
    Stored,
    /// The same, because its handler has failed.
    Failed,
    /// A worker has leased it.
    Polled,
    /// Somebody has taken care of it before.
    Duplicate,
    /// An operator has skipped it.
    Skipped,
    /// An operator has given it back to the broker.
    Released,
}

#[derive(Debug, Clone, Copy)]
pub struct Event<'a> {
    pub message: &'static Message,
    pub context: Context,
    pub fate: Fate,
    pub call: Call,
    pub answer: &'a Answer,
}

impl Event<'_> {
    /// Whether the answer has this word, from the inbox or from `fuzz.outcome`.
    pub fn says(&self, word: &str) -> bool {
        self.answer.result.split(' ').any(|it| it == word)
    }

    /// Whether the delivery has replaced a rejected or invalid dead letter with its id.
    pub fn replaces_copy(&self) -> bool {
        self.answer.result.contains("yielded:")
    }

    pub fn is_handled(&self) -> bool {
        matches!(self.fate, Fate::Accepted | Fate::HandedOut)
    }

    pub fn is_claim(&self) -> bool {
        matches!(self.call.via(), Some(Via::Claim(_)))
    }

    /// Whether the order of a sequence applies.
    pub fn is_ordered(&self) -> bool {
        self.context != NO_CONTEXT && !self.is_claim()
    }

    /// Whether the inbox says that it is the message's turn. Only what take would accept can fail.
    pub fn has_turn(&self) -> bool {
        self.is_handled()
            || self.fate == Fate::Failed && self.call.is_protocol() && !self.says("invalid")
    }

    pub fn describe(&self) -> String {
        format!(
            "{} in {} is {:?} in line {}",
            self.message, self.context, self.fate, self.answer.line
        )
    }
}

impl Judge<'_> {
    pub(super) fn read<'a>(&self, call: Call, answer: &'a Answer) -> Option<Event<'a>> {
        let result = answer.result.as_str();
        let is_true = result == "true";
        let stored = |message| match self.place(message) {
            Place::Inbox(context) => (message, context),
            _ => (message, NO_CONTEXT),
        };
        let sent =
            |delivery, result| Some((delivery, self.fate_of_delivery(call, delivery, result)?));
        let ((message, context), fate) = match call {
            Call::Next(..) => (parse_delivery(result)?, Fate::HandedOut),
            Call::Poll(_) => (parse_delivery(result)?, Fate::Polled),
            Call::FailStored(message, _) if is_true => (stored(message), Fate::Failed),
            Call::Operate("inbox_skip", message) if is_true => (stored(message), Fate::Skipped),
            Call::Release(message) if is_true => (stored(message), Fate::Released),
            Call::DeliverBatch(batch, _) => {
                let (index, result) = result.split_once(' ')?;
                sent(batch[index.parse::<usize>().ok()?], result)?
            }
            _ => sent(*call.deliveries().first()?, result)?,
        };
        Some(Event {
            message,
            context,
            fate,
            call,
            answer,
        })
    }

    fn fate_of_delivery(
        &self,
        call: Call,
        (message, context): Delivery,
        result: &str,
    ) -> Option<Fate> {
        let (word, record) = result.split_once(' ').unwrap_or((result, ""));
        // A batch can store a message and take it later, which leaves no record.
        let is_in_batch = matches!(call, Call::DeliverBatch(..)) && context != NO_CONTEXT;
        let has_record = !record.is_empty() && !record.starts_with("yielded:");
        let is_new = match self.place(message) {
            Place::Inbox(_) => record.ends_with(&format!(" yielded:{context}")),
            Place::Broker => has_record || is_in_batch,
            Place::Done(_) => has_record,
        };
        Some(match (word, call.via()) {
            ("in_flight", _) => return None,
            // The id is known, so the inbox keeps this delivery under a substitute id.
            ("dead_letter", _) if record.is_empty() => Fate::Duplicate,
            ("true" | "retry" | "dead_letter", None) => Fate::Failed,
            ("true", Some(Via::Put)) | ("buffered" | "rejected", _) => Fate::Stored,
            ("true", Some(Via::Take))
                if self.is_stored(message) && !record.contains("yielded:") =>
            {
                Fate::HandedOut
            }
            ("true" | "claimed" | "process", _) => Fate::Accepted,
            ("false", Some(Via::Take)) | ("ignored", _) if is_new => Fate::Stored,
            _ => Fate::Duplicate,
        })
    }
}
