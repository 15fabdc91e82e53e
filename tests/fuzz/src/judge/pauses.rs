//! While a consumer is paused, the protocol runs none of its messages, and none of its instances expires.

use std::collections::BTreeSet;

use super::{Event, Fate, Verdict, require};
use crate::{
    history::{Call, Via},
    world::{Answer, Line},
};

struct Pause<'a> {
    owner: &'static str,
    since: &'a Answer,
    until: Option<&'a Answer>,
}

#[derive(Default)]
pub struct Pauses<'a> {
    all: Vec<Pause<'a>>,
}

impl<'a> Pauses<'a> {
    fn of(&self, owner: &str) -> impl Iterator<Item = &Pause<'a>> {
        self.all.iter().filter(move |it| it.owner == owner)
    }

    /// Whether the consumer was paused from this call's snapshot to its answer.
    pub fn is_paused(&self, owner: &str, answer: &Answer) -> bool {
        self.of(owner)
            .any(|it| answer.sees(it.since) && !it.until.is_some_and(|end| answer.ends_after(end)))
    }

    /// Whether it was paused at some time in between.
    pub fn may_be_paused(&self, owner: &str, answer: &Answer) -> bool {
        self.of(owner)
            .any(|it| answer.ends_after(it.since) && !it.until.is_some_and(|end| answer.sees(end)))
    }

    /// `inbox_pause` and `inbox_resume` say whether they have changed anything.
    pub fn hear(&mut self, call: Call, answer: &'a Answer) -> Verdict {
        let (Call::Pause(owner) | Call::Resume(owner)) = call else {
            return Ok(());
        };
        let (pauses, has_changed) = (matches!(call, Call::Pause(_)), answer.result == "true");
        let is_right = match pauses == has_changed {
            true => !self.is_paused(owner, answer),
            false => self.may_be_paused(owner, answer),
        };
        if has_changed && pauses {
            self.all.push(Pause {
                owner,
                since: answer,
                until: None,
            });
        } else if has_changed {
            for pause in self.all.iter_mut().filter(|it| it.owner == owner) {
                pause.until.get_or_insert(answer);
            }
        }
        require(is_right, "wrong answer about a pause", || {
            format!("line {}", answer.line)
        })
    }

    pub fn judge(&self, event: &Event) -> Verdict {
        let (owner, answer) = (event.message.owner, event.answer);
        let is_take = event.call.via() == Some(Via::Take);
        let runs = is_take && event.is_handled() || event.fate == Fate::Polled;
        require(
            !(runs && self.is_paused(owner, answer)),
            "runs while paused",
            || event.describe(),
        )?;
        // Nothing else makes a plain message wait.
        let waits = is_take && event.fate == Fate::Stored && event.message.is_plain();
        require(
            !waits || self.may_be_paused(owner, answer),
            "stored without a pause",
            || event.describe(),
        )
    }

    /// An instance that housekeeping has let expire belongs to a sequence that is not paused.
    pub fn judge_expiry(&self, answer: &Answer, lines: &[Line]) -> Verdict {
        if !answer.result.starts_with("expired") {
            return Ok(());
        }
        let sequences = |call: Call| match call {
            Call::Open(it, _) | Call::Manage(_, it, _) | Call::Next(Some((it, _)), _) => vec![it],
            _ => call.messages().iter().map(|it| it.owner).collect(),
        };
        let before = &lines[..lines[answer.line].ended_after];
        let calls = before.iter().filter_map(|line| line.step.call());
        let used: BTreeSet<_> = calls.flat_map(sequences).collect();
        require(
            used.iter().any(|it| !self.is_paused(it, answer)),
            "expired while paused",
            || format!("line {}", answer.line),
        )
    }
}
