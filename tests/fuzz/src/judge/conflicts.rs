//! A conflict with another transaction uses no attempt, unless it follows five others.

use std::collections::HashMap;

use super::{Event, Fate, Verdict, require};
use crate::{
    history::{Call, Retry},
    message::Message,
};

/// So many conflicts in a row are free.
const FREE: u32 = 5;

/// The conflicts of a message.
#[derive(Default)]
struct Series {
    /// Since another failure was recorded, or since it was stored.
    most: u32,
    /// Since anything else has happened to it.
    least: u32,
}

#[derive(Default)]
pub struct Conflicts(HashMap<&'static Message, Series>);

impl Conflicts {
    /// The fuzzer allows one attempt, so a conflict that counts makes a dead letter.
    pub fn hear(&mut self, event: &Event) -> Verdict {
        let series = self.0.entry(event.message).or_default();
        match (event.call, event.fate) {
            (_, Fate::Duplicate) => {}
            (Call::RecordFailure(_, Retry::Transient), _) if event.has_turn() => {
                let (is_free, before) = (event.says("retry"), series.least);
                require(
                    is_free || series.most >= FREE,
                    "dead letter after a lock timeout",
                    || event.describe(),
                )?;
                require(!is_free || before < FREE, "conflicts never count", || {
                    event.describe()
                })?;
                series.most += 1;
                series.least += 1;
            }
            (Call::RecordFailure(..), _)
            | (_, Fate::Accepted | Fate::HandedOut | Fate::Skipped) => {
                *series = Series::default();
            }
            _ => series.least = 0,
        }
        Ok(())
    }

    /// An operator has given a message a new budget.
    pub fn forgive(&mut self, message: &'static Message) {
        self.0.entry(message).or_default().least = 0;
    }
}
