//! A leased message goes to one worker, and a crash counts only against a message that ran alone.

use std::collections::{HashMap, HashSet};

use super::{Event, Fate, Verdict, require};
use crate::{
    history::{Call, Poll, Retry},
    message::{Message, NO_CONTEXT},
    world::Answer,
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
    /// The messages whose lease may have expired while they were alone. They stay alone.
    crashed: HashSet<&'static Message>,
    /// The attempts of a message that was last polled alone, if nothing has happened to it since.
    attempts_alone: HashMap<&'static Message, u32>,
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
                self.judge_attempts(poll, event)?;
            }
            // A worker that is refused has given the message up.
            (call, Fate::Duplicate) if call.is_protocol() && event.context != NO_CONTEXT => {
                self.clear(message.owner)
            }
            (_, Fate::Duplicate) => {}
            (call, Fate::Failed) => {
                let is_free = matches!(
                    call,
                    Call::RecordFailure(_, Retry::Transient) | Call::Postpone(..)
                );
                let counts = !is_free || !event.says("retry");
                if call.is_protocol() {
                    self.give_back(message, event.answer);
                }
                self.forgive(message);
                *self.attempts.entry(message).or_default() += u32::from(counts);
                self.polled.remove(message);
                self.alone.remove(message);
                self.clear(message.owner);
            }
            _ => {
                self.held.retain(|it| it.message != message);
                self.forgive(message);
            }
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

    fn judge_attempts(&mut self, poll: Poll, event: &Event) -> Verdict {
        let message = event.message;
        let allowed = self.attempts.entry(message).or_default();
        let attempts = event.answer.result.split(' ').nth(3);
        let attempts = attempts.and_then(|it| it.parse().ok()).unwrap_or(u32::MAX);
        require(attempts <= *allowed, "blamed without a failure", || {
            event.describe()
        })?;
        let is_first = self.polled.insert(message) && !self.crashed.contains(message);
        let before = self.attempts_alone.remove(message);
        if !is_alone(event) {
            let has_crashed = before.is_some_and(|it| it < attempts);
            return require(!has_crashed, "not alone after a crash", || event.describe());
        }
        *allowed += 1;
        self.alone.insert(message);
        self.attempts_alone.insert(message, attempts);
        if poll.expires {
            self.crashed.insert(message);
        }
        require(!is_first, "alone without an expired lease", || {
            event.describe()
        })
    }

    /// A lease that still held when this call gave it back has not expired, and counts as no crash.
    pub fn give_back(&mut self, message: &'static Message, answer: &Answer) {
        let is_meant = |it: &Event| it.message == message && answer.sees(it.answer);
        if let Some(place) = self.held.iter().position(is_meant) {
            let was_alone = is_alone(&self.held.remove(place));
            *self.attempts.entry(message).or_default() -= u32::from(was_alone);
            self.polled.remove(message);
            self.alone.remove(message);
        }
    }

    /// Further attempts of this message need not be crashes.
    pub fn forgive(&mut self, message: &Message) {
        self.attempts_alone.remove(message);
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
        self.crashed.extend(&self.alone);
    }
}

fn is_alone(event: &Event) -> bool {
    event.says("t")
}
