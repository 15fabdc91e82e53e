//! Splits a bulk handler's failed list until the bad message is alone (W43).

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tokio::time::error::Elapsed;
use tracing::warn;

use super::{
    failure::{Failure, Kind},
    job::Job,
    marks::Search,
    outcome::Outcome,
    policy::Policy,
    shared::Shared,
};
use crate::{error::Error, lock::lock, name::Name, verdict::Verdict};

/// A failed list becomes this many parts, so three splits find one message in 500.
const PARTS: usize = 8;

/// After so many hints, a list is also split into [`PARTS`], which allows one more. Each hint repeats the rest of
/// its list, so without a limit, 500 bad messages would cost 125,000 takes. They cost 3,900, and 2,000 without hints.
const MOST_HINTS: u8 = 2;

/// Marks the parts of a failed list.
pub(super) fn split(list: &mut [Job<'_>], error: &Error) {
    if Failure::of(error).kind == Kind::Blameless {
        return split_after_outage(list);
    }
    let named = named_place(list, error);
    if let Some(place) = named {
        list[place.saturating_sub(1)].marks.ends_part = true;
        list[place].marks.ends_part = true;
    }
    let (part_length, hints) = match list[0].marks.hints {
        hints if named.is_some() && hints < MOST_HINTS => (list.len(), hints + 1),
        hints => (list.len().div_ceil(PARTS), hints.min(MOST_HINTS - 1)),
    };
    mark_parts(list, part_length);

    let search = Arc::new(Search {
        reason: reason_of(error).to_owned(),
        left: list.len().into(),
    });
    for job in list {
        job.marks.hints = hints;
        job.marks.search = Some(Arc::clone(&search));
    }
}

/// An outage has no bad message to search for: the first job runs alone, which raises if the outage lasts, and the
/// rest stay together. After a second outage, each meets it as a single message.
fn split_after_outage(list: &mut [Job<'_>]) {
    if list[0].marks.has_met_outage {
        return mark_parts(list, 1);
    }
    list.iter_mut()
        .for_each(|it| it.marks.has_met_outage = true);
    list[0].marks.ends_part = true;
    mark_parts(list, list.len());
}

fn mark_parts(list: &mut [Job<'_>], length: usize) {
    for last in list.chunks_mut(length).filter_map(<[_]>::last_mut) {
        last.marks.ends_part = true;
    }
}

fn named_place(list: &[Job<'_>], error: &Error) -> Option<usize> {
    let Error::Handler { source, .. } = error else {
        return None;
    };
    let hint = Verdict::of(source)?.hint()?;
    list.iter().position(|it| Name::of(&it.message) == *hint)
}

fn reason_of(error: &Error) -> &str {
    match error {
        Error::Handler { source, .. } if source.is::<Elapsed>() => "the timeout",
        _ => error.sqlstate().unwrap_or("an error"),
    }
}

/// Warns when all messages of a failed list have succeeded, because no attempt or metric shows such a failure. It
/// warns once for each reason, so that a single deadlock cannot hide a bug in the handler.
pub(super) fn after_outcome(policy: &Policy, shared: &Shared, job: &Job<'_>, outcome: Outcome) {
    if let Some(Search { reason, left }) = job.marks.search.as_deref()
        && matches!(outcome, Outcome::Processed | Outcome::NotTaken)
        && left.fetch_sub(1, Relaxed) == 1
        && lock(&shared.logged_reasons).insert(reason.clone())
    {
        let consumer = &policy.name;
        warn!(
            consumer,
            reason, "lists fail although each of their messages succeeds"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Message, Permanent, processing::bulk};

    /// Returns the transactions and the takes of a poll in which every message fails. `name` gets a list's length.
    fn cost(messages: usize, name: fn(usize) -> Option<usize>) -> (usize, usize) {
        let job = |id: usize| Job::new(Message::new("", id.to_string(), b""), false);
        let mut jobs = Vec::from_iter((0..messages).map(job));
        let (mut done, mut transactions, mut takes) = (0, 0, 0);
        while done < messages {
            let length = bulk::length(&jobs[done..], messages);
            (transactions, takes) = (transactions + 1, takes + length);
            if length == 1 {
                done += 1;
                continue;
            }
            let (list, mut error) = (&mut jobs[done..][..length], Permanent::new("bad"));
            if let Some(place) = name(length) {
                error = error.about(&list[place].message);
            }
            split(list, &Error::handler(error.into()));
        }
        (transactions, takes)
    }

    #[test]
    fn hints_at_most_double_the_cost_if_every_message_fails() {
        assert_eq!(cost(500, |_| None), (573, 2000));
        assert_eq!(cost(500, |_| Some(0)), (647, 3881));
        for messages in (2..=70).chain([125, 500, 513]) {
            let (transactions, takes) = cost(messages, |_| None);
            for name in [|_| Some(0), |n| Some(n / 2), |n| Some(n - 1)] {
                let hinted = cost(messages, name);
                assert!(
                    hinted.0 <= 2 * transactions && hinted.1 <= 2 * takes,
                    "{messages}: {hinted:?}"
                );
            }
        }
    }
}
