//! Which errors a session may get, and for whom it may wait.

use std::collections::HashMap;

use super::{Verdict, require};
use crate::{
    history::{Call, READ_COMMITTED, Step, Via},
    message::{Context, Message},
    world::{End, Line},
};

/// Only errors that the documentation tells users to expect may occur.
pub fn judge_end(line: &Line, lines: &[Line]) -> Verdict {
    let step = &line.step;
    match &line.end {
        End::Hung => require(false, "a session hangs", || step.sql()),
        End::Error {
            code,
            message,
            may_deadlock,
        } => require(
            code == "40P01" && *may_deadlock || is_expected(code, line, lines),
            &format!("unexpected error {code}"),
            || format!("{message}: {}", step.sql()),
        ),
        // It has no record under its own id, so the inbox took it for another message with this id.
        End::Answer(answer) if answer == "dead_letter" => require(
            may_look_like_another(step, lines),
            "a duplicate became a dead letter",
            || step.sql(),
        ),
        _ => Ok(()),
    }
}

fn is_expected(code: &str, line: &Line, lines: &[Line]) -> bool {
    let step = &line.step;
    // No message can block a consumer: inbox_record_failure() keeps what others refuse.
    let may_refuse = !matches!(step.call(), Some(Call::RecordFailure(..)));
    let was_declared = |variant| {
        has_called(
            lines,
            |call| matches!(call, Call::Declare(_, it) if *it == variant),
        )
    };
    match code {
        "25P01" | "25P02" | "3B001" => true, // because of an earlier error
        "40001" => line.level != READ_COMMITTED,
        // inbox_claim() does not lock the sequence instance, and inbox_fail() after it does.
        "40P01" => {
            shares_a_batch(lines)
                || has_called(
                    lines,
                    |call| matches!(call, Call::ClaimAndFail((message, _), _) if !message.is_plain()),
                )
        }
        "22023" if may_refuse => {
            step.deliveries().iter().any(|it| it.0.is_invalid())
                || may_look_like_another(step, lines)
        }
        "2D000" => matches!(step.call(), Some(Call::TakeWithoutDone(_))),
        "42704" => was_declared("dropped") || may_refuse && was_declared("shorter"),
        // A transaction cannot fail a message that it has processed itself.
        "55000" => matches!(
            step,
            Step::Call(Call::Fail(..) | Call::FailAttempt(..) | Call::RecordFailure(..))
        ),
        "55006" | "2BP01" => matches!(step, Step::Call(Call::Declare(..))),
        // Housekeeping has removed the instance that inbox_sequence() has just returned.
        "23503" => {
            has_called(lines, Call::is_housekeeping)
                && !step.call().is_some_and(|it| it.is_protocol())
        }
        _ => false,
    }
}

/// Whether another session has a message of a batch. Only `inbox_claim_batch` promises not to deadlock then.
fn shares_a_batch(lines: &[Line]) -> bool {
    lines.iter().any(|line| match line.step.call() {
        Some(Call::DeliverBatch(batch, via)) if !matches!(via, Via::Claim(_)) => lines
            .iter()
            .filter(|other| other.session != line.session)
            .flat_map(|other| other.step.deliveries())
            .any(|(message, _)| batch.iter().any(|it| it.0 == message)),
        _ => false,
    })
}

fn has_called(lines: &[Line], is_meant: impl Fn(&Call) -> bool) -> bool {
    lines
        .iter()
        .filter_map(|line| line.step.call())
        .any(|call| is_meant(&call))
}

/// Position ordering refuses a known id whose position is still free. That happens if it was sent in
/// another context, or if its claim in the ring has outlived the row that knew its context.
fn may_look_like_another(step: &Step, lines: &[Line]) -> bool {
    let needs_instance = |call: &Call| {
        matches!(
            call,
            Call::Manage("inbox_close", ..)
                | Call::Declare("p", "shorter")
                | Call::Deliver(_, Via::Claim(_))
        )
    };
    let may_be_deleted = has_called(lines, needs_instance)
        && has_called(lines, |call| matches!(call, Call::PassTime(5..)))
        && has_called(lines, Call::is_housekeeping);
    step.deliveries().iter().any(|(message, context)| {
        message.position().is_some()
            && (may_be_deleted || contexts_of(message, lines).iter().any(|it| it != context))
    })
}

/// The contexts in which a message was sent.
fn contexts_of(message: &Message, lines: &[Line]) -> Vec<Context> {
    let sent = lines.iter().flat_map(|line| line.step.deliveries());
    sent.filter_map(|(other, context)| (other == message).then_some(context))
        .collect()
}

/// The last message to arrive waits only for a transaction that has to do with one of its contexts.
pub fn judge_wait(lines: &[Line]) -> Verdict {
    let Some((line, before)) = lines.split_last() else {
        return Ok(());
    };
    let Step::Call(Call::Deliver((message, _), _)) = line.step else {
        return Ok(());
    };
    let has_reason = || {
        open_transactions(before)
            .any(|other| other.session != line.session && concerns(other, message, lines))
    };
    require(
        !line.has_waited || has_reason(),
        "waits for another context",
        || line.step.sql(),
    )
}

/// The steps of each session's newest transaction.
fn open_transactions(before: &[Line]) -> impl Iterator<Item = &Line> {
    let mut open: HashMap<usize, Vec<&Line>> = HashMap::new();
    for line in before {
        match line.step {
            Step::Begin(_) | Step::Commit | Step::Rollback | Step::Kill => {
                open.insert(line.session, vec![line]);
            }
            _ => {
                let steps = open.entry(line.session).or_default();
                let is_in_transaction = steps
                    .first()
                    .is_some_and(|first| matches!(first.step, Step::Begin(_)));
                if !is_in_transaction {
                    steps.clear(); // the last call has ended
                }
                steps.push(line);
            }
        }
    }
    open.into_values().flatten()
}

/// Whether a call may hold the message or its context until its transaction ends.
fn concerns(line: &Line, message: &Message, lines: &[Line]) -> bool {
    // A message may have failed in another context before, which it then releases.
    let own = contexts_of(message, lines);
    let shares_context = |other: &Message| {
        other.owner == message.owner
            && !other.is_plain()
            && contexts_of(other, lines).iter().any(|it| own.contains(it))
    };
    let sent = line.step.deliveries();
    match (line.step.call(), &line.end) {
        (None, _) => false,
        (Some(Call::Next(None, _)), End::Answer(answer)) if !answer.is_empty() => {
            answer.starts_with(&format!("{message} "))
                || own.iter().any(|it| answer.contains(&format!(" {it} ")))
        }
        _ => {
            sent.is_empty()
                || sent
                    .iter()
                    .any(|(other, _)| *other == message || shares_context(other))
        }
    }
}
