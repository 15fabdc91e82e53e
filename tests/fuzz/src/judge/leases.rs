//! A leased message goes to one worker, and a crash counts only against a message that ran alone.

use std::collections::{HashMap, HashSet};

use super::{Event, Fate, Verdict, require};
use crate::{
    history::{Call, Poll, Retry},
    message::{Message, NO_CONTEXT},
};

#[derive(Default)]
pub struct Leases<'a> {
    /// The polls whose lease still holds.
    held: Vec<Event<'a>>,
    /// The rows of each line's newest poll.
    rows: HashMap<usize, Vec<Event<'a>>>,
    /// The messages that were polled since their last failure.
    polled: HashSet<&'static Message>,
    /// Those of them that were delivered alone.
    alone: HashSet<&'static Message>,
    /// The failures and crashes that may count against a message.
    attempts: HashMap<&'static Message, u32>,
}

impl<'a> Leases<'a> {
    pub fn hear(&mut self, event: &Event<'a>) -> Verdict {
        let message = event.message;
        match (event.call, event.fate) {
            (Call::Poll(poll), _) => {
                self.judge_rows(poll, event)?;
                self.judge_lease(poll, event)?;
                self.judge_attempts(event)?;
            }
            // A worker that is refused has given the message up.
            (call, Fate::Duplicate) if call.is_protocol() && event.context != NO_CONTEXT => {
                self.clear(message.owner)
            }
            (_, Fate::Duplicate) => {}
            (call, Fate::Failed) => {
                let counts = !matches!(call, Call::RecordFailure(_, Retry::Transient))
                    || event.says("invalid");
                *self.attempts.entry(message).or_default() += u32::from(counts);
                self.polled.remove(message);
                self.alone.remove(message);
                self.clear(message.owner);
            }
            _ => self.held.retain(|it| it.message != message),
        }
        Ok(())
    }

    /// A poll keeps to its limit, and the rows of a context are adjacent.
    fn judge_rows(&mut self, poll: Poll, event: &Event<'a>) -> Verdict {
        let rows = self.rows.entry(event.answer.line).or_default();
        rows.retain(|it| it.answer.called_at == event.answer.called_at);
        let is_adjacent = event.context == NO_CONTEXT
            || rows
                .iter()
                .skip_while(|it| it.context != event.context)
                .all(|it| it.context == event.context);
        rows.push(*event);
        let limit = if rows.iter().any(is_alone) {
            1
        } else {
            poll.max_messages
        };
        require(
            is_adjacent && rows.len() <= limit.into(),
            "wrong rows in a poll",
            || event.describe(),
        )
    }

    fn judge_lease(&mut self, poll: Poll, event: &Event<'a>) -> Verdict {
        let is_free = self.held.iter().all(|it| it.message != event.message);
        if !poll.expires {
            self.held.push(*event);
        }
        require(is_free, "leased twice", || event.describe())
    }

    fn judge_attempts(&mut self, event: &Event) -> Verdict {
        let allowed = self.attempts.entry(event.message).or_default();
        let attempts = event
            .answer
            .result
            .split(' ')
            .nth(3)
            .and_then(|it| it.parse::<u32>().ok());
        require(
            attempts.is_some_and(|it| it <= *allowed),
            "blamed without a failure",
            || event.describe(),
        )?;
        let is_first = self.polled.insert(event.message);
        if is_alone(event) {
            *allowed += 1;
            self.alone.insert(event.message);
        }
        require(
            !(is_first && is_alone(event)),
            "alone without an expired lease",
            || event.describe(),
        )
    }

    pub fn may_have_crashed(&self, message: &Message) -> bool {
        self.alone.contains(message)
    }

    /// A failure or an operator may have released the leases of a consumer.
    pub fn clear(&mut self, owner: &str) {
        self.held.retain(|it| it.message.owner != owner);
    }

    pub fn expire(&mut self) {
        self.held.clear();
    }
}

fn is_alone(event: &Event) -> bool {
    event.says("t")
}
