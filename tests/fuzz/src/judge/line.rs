//! Ordering by arrival, and `keepOrder`: a message waits for those that were stored before it.

use super::{Event, Fate, Judge, Place, Verdict, require};
use crate::{
    history::Call,
    message::{Delivery, Message, NO_CONTEXT, Ordering},
    world::Answer,
};

/// A message that holds back later ones of its context.
pub struct InLine<'a> {
    since: Event<'a>,
    until: Option<&'a Answer>,
    /// Whether it may have been a dead letter when it left the line.
    was_dead: bool,
    /// Whether the answer has left open that it is still rejected, and so holds back nobody.
    may_be_rejected: bool,
}

impl InLine<'_> {
    fn holds(&self, message: &Message) -> bool {
        self.since.message == message && self.until.is_none()
    }
}

fn has_line(message: &Message) -> bool {
    message.ordering == Ordering::Arrival || message.keeps_order()
}

impl<'a> Judge<'a> {
    pub(super) fn judge_line(&self, event: &Event) -> Verdict {
        let Event {
            message,
            context,
            answer,
            ..
        } = *event;
        if !has_line(message)
            || !event.is_ordered()
            || !event.has_turn()
            || self.is_excused(message)
        {
            return Ok(());
        }
        let line = || {
            self.line
                .iter()
                .filter(|it| it.since.message.owner == message.owner && it.since.context == context)
        };
        let own = line().find(|it| it.holds(message)).map(|it| it.since);
        // Retried dead letters get their original order back.
        let first_stored = |message| line().position(|it| it.since.message == message);
        let rejoins_ahead_of = |other| {
            message.ordering == Ordering::Arrival
                && self.skips_failures.contains(message.owner)
                && self.started_over.contains(message)
                && self.started_over.contains(other)
                && first_stored(message) < first_stored(other)
        };
        line()
            .take_while(|it| !it.holds(message))
            .try_for_each(|it| {
                // inbox_put() does not wait, so messages of overlapping transactions have no order.
                let arrival = own
                    .filter(|own| own.says("incoming") || it.since.says("incoming"))
                    .map_or(answer, |own| own.answer);
                let (has_left, is_dead) = match it.until {
                    Some(until) => (answer.ends_after(until), it.was_dead),
                    None => (false, self.may_be_dead(it.since.message)),
                };
                let may_pass = has_left
                    || it.may_be_rejected
                    || rejoins_ahead_of(it.since.message)
                    || !arrival.comes_after(it.since.answer)
                    || is_dead && self.skips_failures.contains(message.owner);
                require(may_pass, "overtakes a stored message", || {
                    format!("{}, before {}", event.describe(), it.since.message)
                })
            })
    }

    pub(super) fn may_be_dead(&self, message: &Message) -> bool {
        self.due.get(message) == Some(&None) || self.leases.may_have_crashed(message)
    }

    pub(super) fn may_be_behind(&self, (message, context): Delivery) -> bool {
        let is_in_line = |it: &Message| {
            has_line(it) && it.owner == message.owner && self.place(it) == Place::Inbox(context)
        };
        has_line(message) && Message::all().any(|it| it != message && is_in_line(it))
    }

    pub(super) fn note_line(&mut self, event: &Event<'a>) {
        let message = event.message;
        if matches!(event.fate, Fate::Duplicate | Fate::Polled) {
            return;
        }
        if matches!(event.call, Call::FailStored(..)) {
            // A rejected message gets a place if the sequence accepts it now.
            if message.keeps_order() && !self.line.iter().any(|it| it.holds(message)) {
                self.line.push(InLine {
                    since: *event,
                    until: None,
                    was_dead: false,
                    may_be_rejected: true,
                });
            }
            return;
        }
        let is_stored =
            matches!(event.fate, Fate::Stored | Fate::Failed) && !event.says("rejected");
        let was_dead = self.may_be_dead(message);
        if let Some(place) = self.line.iter_mut().find(|it| it.holds(message)) {
            // A claim resolves the failure, and the next failure is a new one.
            if is_stored
                && place.since.context == event.context
                && !matches!(event.call, Call::ClaimAndFail(..))
            {
                return;
            }
            place.until = Some(event.answer);
            place.was_dead = was_dead;
        }
        if is_stored && has_line(message) {
            self.line.push(InLine {
                since: *event,
                until: None,
                was_dead: false,
                may_be_rejected: false,
            });
            // The "shorter" declaration lacks this type. A retry then rejects the message, which
            // loses its place, and the answer does not show that.
            if message.keeps_order() && self.variants.get(message.owner) == Some(&"shorter") {
                self.end_line(&[message], event.answer);
            }
        }
    }

    /// With arrival ordering, a retried dead letter that held no place goes to the end of the line,
    /// although it may pass other retried ones.
    pub(super) fn note_retry(&mut self, message: &'static Message, call: Call, answer: &'a Answer) {
        let Place::Inbox(context) = self.place(message) else {
            return;
        };
        if message.ordering != Ordering::Arrival || context == NO_CONTEXT {
            return;
        }
        let may_be_passed =
            self.may_be_dead(message) && self.skips_failures.contains(message.owner);
        let is_passed = self.due.get(message) == Some(&None)
            && self.variants.get(message.owner) == Some(&"skip");
        match self.line.iter_mut().find(|it| it.holds(message)) {
            Some(_) if !may_be_passed => return,
            Some(place) => {
                (place.until, place.was_dead) = (Some(answer), true);
                // If it may have kept its place, it may run before the others.
                if !is_passed {
                    self.excused.insert(message);
                }
            }
            None => {
                self.excused.remove(message);
            }
        }
        let since = Event {
            message,
            context,
            fate: Fate::Stored,
            call,
            answer,
        };
        self.line.push(InLine {
            since,
            until: None,
            was_dead: false,
            may_be_rejected: false,
        });
    }

    /// The messages of an ended instance lose their places.
    pub(super) fn end_line(&mut self, messages: &[&'static Message], answer: &'a Answer) {
        for place in &mut self.line {
            if messages.iter().any(|it| place.holds(it)) {
                place.until = Some(answer);
                self.excused.insert(place.since.message);
            }
        }
    }
}
