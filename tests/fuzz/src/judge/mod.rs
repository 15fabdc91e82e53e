//! Checks whether a history has kept the guarantees. This uses the results of the calls and the effects
//! of the handlers, but not the code of the inbox.
//!
//! Operators, declarations and the end of a retention allow exceptions.

mod conflicts;
mod event;
mod leases;
mod line;
mod once;
mod order;
mod pauses;
mod sessions;

use std::collections::{HashMap, HashSet};

use self::{
    conflicts::Conflicts,
    event::{Event, Fate},
    leases::Leases,
    line::InLine,
    order::Stages,
    pauses::Pauses,
};
use crate::{
    history::{Audit, Call, Delay, READ_COMMITTED, Retry, Step, Via},
    message::{Context, Message, SEQUENCE_RETENTION, parse_delivery},
    world::{Answer, Line},
};

/// A broken guarantee.
#[derive(Debug)]
pub struct Violation {
    /// Which one. Shrinking keeps it.
    pub rule: String,
    /// What happened.
    pub details: String,
}

/// The first violation in a history, if there is one.
pub type Verdict = Result<(), Violation>;

pub(crate) fn require(holds: bool, rule: &str, details: impl FnOnce() -> String) -> Verdict {
    match holds {
        true => Ok(()),
        false => Err(Violation {
            rule: rule.to_owned(),
            details: details(),
        }),
    }
}

/// Whether the broker may forget a message after this answer was committed.
pub fn acknowledges(call: Call, answer: &Answer, message: &Message) -> bool {
    !call.deliveries().is_empty()
        && Judge::default()
            .read(call, answer)
            .is_some_and(|it| it.message == message)
}

/// Judges a history by its lines and its committed answers.
pub fn judge(lines: &[Line], answers: &[Answer]) -> Verdict {
    for (number, line) in lines.iter().enumerate() {
        sessions::judge_end(line, lines)?;
        sessions::judge_wait(&lines[..=number])?;
    }
    let mut judge = Judge::default();
    for answer in answers {
        let line = &lines[answer.line];
        if let Some(call) = line.step.call() {
            judge.is_repeated = matches!(line.step, Step::Repeat(_));
            judge
                .first_answers
                .entry(answer.transaction)
                .or_insert(answer);
            judge.hear(call, answer)?;
            judge.pauses.judge_expiry(answer, lines)?;
            // An older snapshot does not show everything. Among repeated calls, it is open which one came first.
            if line.level == READ_COMMITTED && line.step == Step::Call(call) {
                judge.judge_knowledge(call, answer)?;
            }
        }
    }
    Ok(())
}

/// The place of a message.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Place {
    Broker,
    Inbox(Context),
    /// It was handled or skipped on this day.
    Done(u32),
}

#[derive(Default)]
struct Judge<'a> {
    today: u32,
    /// Whether the current call ran at the same time as others, instead of step by step.
    is_repeated: bool,
    /// The first answer of each transaction.
    first_answers: HashMap<i64, &'a Answer>,
    /// The place of each message, and the event that brought it there.
    places: HashMap<&'static Message, (Place, Event<'a>)>,
    /// From which day on the inbox may hand out a message that has failed. None: never.
    due: HashMap<&'static Message, Option<u32>>,
    /// The messages that hold back later ones of their context, and those that did.
    line: Vec<InLine<'a>>,
    /// The last handler of a plain message, or of a sequence instance.
    handlers: HashMap<(&'static str, &'static str, &'static str), &'a Answer>,
    stages: Stages,
    leases: Leases<'a>,
    pauses: Pauses<'a>,
    conflicts: Conflicts,
    /// Sequences that were declared with `on_failure => 'skip'`.
    skips_failures: HashSet<&'static str>,
    /// Sequences whose declaration has asked for no order.
    unordered: HashSet<&'static str>,
    /// The current declarations.
    variants: HashMap<&'static str, &'static str>,
    /// Messages that may be handled out of order.
    excused: HashSet<&'static Message>,
    /// Messages that an operator has retried or forced.
    started_over: HashSet<&'static Message>,
    /// Whether time has passed, or somebody has changed a whole sequence or instance.
    is_disturbed: bool,
}

impl<'a> Judge<'a> {
    fn hear(&mut self, call: Call, answer: &'a Answer) -> Verdict {
        if let Some(event) = self.read(call, answer) {
            self.judge_once(&event)?;
            self.judge_stored(&event)?;
            self.judge_order(&event)?;
            self.judge_line(&event)?;
            self.pauses.judge(&event)?;
            self.conflicts.hear(&event)?;
            self.note_decline(&event);
            self.leases.hear(&event)?;
            self.note_stage(&event);
            self.note_line(&event);
            self.note_place(event);
        }
        match call {
            Call::Check => require(false, "inbox_check() is not empty", || {
                answer.result.clone()
            }),
            Call::Audit(audit) => self.judge_rest(audit, &answer.result),
            Call::AuditPassed => self.judge_passed_position(&answer.result),
            Call::Pause(_) | Call::Resume(_) => self.pauses.hear(call, answer),
            Call::AuditPositions => self.judge_next_position(&answer.result),
            _ => {
                self.note_decision(call, answer);
                Ok(())
            }
        }
    }

    fn place(&self, message: &Message) -> Place {
        self.places.get(message).map_or(Place::Broker, |it| it.0)
    }

    fn is_stored(&self, message: &Message) -> bool {
        matches!(self.place(message), Place::Inbox(_))
    }

    fn is_due(&self, message: &Message) -> bool {
        let day = self.due.get(message);
        day.is_none_or(|day| day.is_some_and(|day| day <= self.today))
    }

    fn is_excused(&self, message: &Message) -> bool {
        self.unordered.contains(message.owner) || self.excused.contains(message)
    }

    /// Whatever can be handled was handed out, and an operator can bring back everything else.
    fn judge_rest(&self, audit: Audit, rest: &str) -> Verdict {
        for row in rest.split(", ").filter(|row| !row.is_empty()) {
            let may_wait = parse_delivery(row)
                .is_some_and(|it| self.may_lack_predecessor(it) || self.may_be_behind(it));
            // Only a sequence can reject a retry.
            let is_retry = parse_delivery(row)
                .is_some_and(|(it, _)| it.is_plain() && !self.may_be_dead(it) && self.is_due(it));
            let may_stay =
                row.ends_with("FAILED") && !is_retry || row.ends_with("WAITING") && may_wait;
            require(audit == Audit::Drained && may_stay, "left behind", || {
                row.to_owned()
            })?;
        }
        Message::all()
            .filter(|it| self.is_stored(it))
            .try_for_each(|message| {
                require(rest.contains(&format!("{message} ")), "lost", || {
                    format!("{message} was never handled")
                })
            })
    }

    fn note_place(&mut self, event: Event<'a>) {
        let message = event.message;
        let place = match event.fate {
            Fate::Accepted | Fate::HandedOut | Fate::Skipped => Place::Done(self.today),
            Fate::Stored | Fate::Failed => Place::Inbox(event.context),
            Fate::Released => Place::Broker,
            Fate::Duplicate | Fate::Polled => return,
        };
        self.places.insert(message, (place, event));
        if !self.is_stored(message) {
            self.excused.remove(message);
        }
        let days = match event.call {
            _ if event.says("dead_letter") || event.says("rejected") => None,
            Call::Fail(_, days) | Call::ClaimAndFail(_, days) | Call::FailStored(_, days) => days,
            Call::RecordFailure(_, Retry::Later) | Call::Postpone(_, Delay::Long)
                if event.fate == Fate::Failed =>
            {
                Some(1)
            }
            _ => Some(0),
        };
        self.due
            .insert(message, days.map(|days| self.today + u32::from(days)));
    }

    /// A take that is declined because of a pause gives its lease back.
    fn note_decline(&mut self, event: &Event) {
        let Event {
            message, answer, ..
        } = *event;
        if event.fate != Fate::Duplicate || event.call.via() != Some(Via::Take) {
            return;
        }
        let is_its_own = self.place(message) == Place::Inbox(event.context);
        if self.pauses.is_paused(message.owner, answer) && is_its_own {
            self.leases.give_back(message, answer);
        }
        if self.pauses.may_be_paused(message.owner, answer) {
            self.leases.clear(message.owner);
            self.leases.forgive(message);
        }
    }

    /// Notes which exceptions an operator, a declaration or time allows from now on.
    fn note_decision(&mut self, call: Call, answer: &'a Answer) {
        let is_true = answer.result == "true";
        match call {
            Call::Operate("inbox_force", message) if is_true => self.note_force(message),
            Call::Operate("inbox_retry" | "_inbox_retry_dead_letter", message) if is_true => {
                self.note_retry(message, call, answer);
                self.note_new_budget(message);
            }
            Call::Manage(function, sequence, context) if is_true => {
                self.is_disturbed = true;
                let inside =
                    |it: &&Message| it.owner == sequence && self.place(it) == Place::Inbox(context);
                let stored: Vec<_> = Message::all().filter(inside).collect();
                match function {
                    "inbox_force_all" => stored.into_iter().for_each(|it| self.note_force(it)),
                    "inbox_close" => {
                        self.end_line(&stored, answer);
                        self.stages.end_instances();
                        self.leases.clear(sequence);
                    }
                    _ => self.stages.skip_gaps(sequence, context),
                }
            }
            Call::ForceRest => Message::all().for_each(|it| self.note_force(it)),
            Call::Declare("q", _) => {}
            Call::Declare(sequence, variant) => self.note_declaration(sequence, variant),
            Call::PassTime(days) if is_true => {
                self.is_disturbed = true;
                self.today += u32::from(days);
                self.leases.expire();
            }
            Call::Housekeeping | Call::RunHousekeeping => self.note_housekeeping(answer),
            Call::Reset => {
                let variants = std::mem::take(self).variants;
                for (sequence, variant) in variants {
                    self.note_declaration(sequence, variant);
                }
            }
            _ => {}
        }
    }

    fn note_force(&mut self, message: &'static Message) {
        if self.is_stored(message) {
            self.excused.insert(message);
            self.note_new_budget(message);
        }
    }

    fn note_new_budget(&mut self, message: &'static Message) {
        self.started_over.insert(message);
        self.due.remove(message);
        self.leases.clear(message.owner);
        self.leases.forgive(message);
        self.conflicts.forgive(message);
    }

    /// After their retention, instances may expire or vanish. Those of arrival ordering keep their line.
    fn note_housekeeping(&mut self, answer: &'a Answer) {
        if self.today >= SEQUENCE_RETENTION {
            let may_expire =
                |it: &&Message| it.keeps_order() && !self.pauses.is_paused(it.owner, answer);
            let expiring: Vec<_> = Message::all().filter(may_expire).collect();
            self.end_line(&expiring, answer);
            self.stages.delete_instances();
        }
    }

    fn note_declaration(&mut self, sequence: &'static str, variant: &'static str) {
        self.is_disturbed = true;
        self.variants.insert(sequence, variant);
        if is_unordered(variant) {
            self.unordered.insert(sequence);
        } else if matches!(sequence, "s" | "v" | "w") && self.unordered.remove(sequence) {
            // What is READY stays READY. Positions that were recorded in any order stay passed.
            let stored: Vec<_> = Message::all()
                .filter(|it| it.owner == sequence && self.is_stored(it))
                .collect();
            self.excused.extend(stored);
        }
        if variant == "skip" {
            self.skips_failures.insert(sequence);
        }
    }
}

fn is_unordered(variant: &str) -> bool {
    matches!(variant, "unordered" | "recording")
}
