//! Lets a bulk consumer's workers collect messages that are released one by one (W44). A list has a fixed cost, so
//! polling without a pause would spend the server's time on lists of one or two messages.
//!
//! A poll with few messages is a *trickle*, and starts a pause. When its list has finished, the workers still poll once
//! more at once, which is the *follow-up*. If the follow-up returns a context of that list again, the context has a
//! backlog, and the pause ends.
//!
//! A follow-up misses a busy context if the *reader*, the loop that passes the broker's messages to `process`, has
//! locked it just then. A poll therefore also counts as a backlog if it returns a context of the last two polls that
//! found anything. Otherwise the reader would store that context's messages faster than the workers process them.

use std::{collections::HashSet, mem, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{self, Instant},
};

use crate::processing::{bulk::MESSAGES_PER_TASK, job::Job, policy::Policy};

const PAUSE: Duration = Duration::from_millis(100);

/// For this long after a suspect (see `gate.rs`), every poll counts as a backlog. After a crash, polls alternate
/// between one suspect and a few other messages, so they are short although thousands of messages may be due.
const AFTER_SUSPECT: Duration = Duration::from_secs(1);

pub(super) type Contexts = HashSet<Option<String>>;

/// What a poll has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Flow {
    /// More messages are probably due, so the workers do not pause, and the reader waits for them (W31). All polls
    /// count as this unless the consumer has a bulk handler.
    #[default]
    Backlog,
    Trickle,
    /// A trickle that a follow-up has found. It gets no follow-up of its own, or there would never be a pause.
    LateTrickle,
}

#[derive(Debug)]
pub(super) struct Trickle {
    /// A poll with fewer messages than this is short. It is 0 unless the consumer has a bulk handler, so that no poll
    /// is short.
    enough: usize,
    pause: Duration,
    state: Mutex<State>,
    interrupted: Notify,
}

#[derive(Debug, Default)]
struct State {
    paused_until: Option<Instant>,
    suspect_at: Option<Instant>,
    /// Whether a `put` or a finished list has asked for a poll. That poll runs at once, even during the pause.
    owes_poll: bool,
    /// Whether the list of a backlog has finished, and its follow-up has not ended yet. The workers count as busy
    /// meanwhile, so the reader waits, and does not lock the contexts that the follow-up looks for.
    follows_backlog: bool,
    /// The contexts of the finished lists that the next poll follows up.
    finished: Contexts,
    /// The contexts of the last two polls that found any messages, the older poll first.
    recent: [Contexts; 2],
}

impl Trickle {
    pub(super) fn new(policy: &Policy) -> Self {
        Self {
            enough: match policy.is_bulk {
                true => policy.batch_size.min(MESSAGES_PER_TASK),
                false => 0,
            },
            pause: policy.poll_interval.min(PAUSE),
            state: Mutex::default(),
            interrupted: Notify::new(),
        }
    }

    /// Returns whether these messages should form one list.
    pub(super) fn is_short(&self, jobs: &[Job<'_>]) -> bool {
        jobs.len() < self.enough
    }

    /// Returns the contexts that this poll follows up, for [`end_poll`](Self::end_poll).
    pub(super) fn begin_poll(&self) -> Contexts {
        let mut state = self.state.lock();
        state.owes_poll = false;
        mem::take(&mut state.finished)
    }

    pub(super) fn note_suspect(&self) {
        self.state.lock().suspect_at = Some(Instant::now());
    }

    pub(super) fn end_poll(&self, followed: &Contexts, jobs: &[Job<'_>]) -> Flow {
        let mut state = self.state.lock();
        state.follows_backlog &= !state.finished.is_empty();
        if jobs.is_empty() || self.enough == 0 {
            return Flow::Backlog;
        }
        let polled = contexts(jobs);
        let is_busy = state
            .recent
            .iter()
            .chain([followed])
            .any(|it| !it.is_disjoint(&polled));
        state.recent = [mem::take(&mut state.recent[1]), polled];
        let has_suspects = state
            .suspect_at
            .is_some_and(|it| it.elapsed() < AFTER_SUSPECT);
        if has_suspects || is_busy || !self.is_short(jobs) {
            state.paused_until = None;
            self.interrupted.notify_one();
            return Flow::Backlog;
        }
        state.paused_until = Some(Instant::now() + self.pause);
        match followed.is_empty() {
            true => Flow::Trickle,
            false => Flow::LateTrickle,
        }
    }

    /// Returns the contexts to pass to [`follow_up`](Self::follow_up) when this list has finished.
    pub(super) fn to_follow(&self, flow: Flow, list: &[Job<'_>]) -> Contexts {
        match self.enough == 0 || flow == Flow::LateTrickle {
            true => Contexts::new(),
            false => contexts(list),
        }
    }

    /// Asks for a follow-up after a finished list. It wakes no worker, because the calling worker polls next.
    pub(super) fn follow_up(&self, flow: Flow, contexts: Contexts) {
        let mut state = self.state.lock();
        state.owes_poll |= !contexts.is_empty();
        state.follows_backlog |= flow == Flow::Backlog && !contexts.is_empty();
        state.finished.extend(contexts);
    }

    pub(super) fn follows_backlog(&self) -> bool {
        self.state.lock().follows_backlog
    }

    pub(super) fn interrupt(&self) {
        self.state.lock().owes_poll = true;
        self.interrupted.notify_one();
    }

    pub(super) fn paused_until(&self) -> Option<Instant> {
        let state = self.state.lock();
        let is_paused = |&end: &Instant| !state.owes_poll && Instant::now() < end;
        state.paused_until.filter(is_paused)
    }

    /// Waits for the end of the pause. Only one task at a time may call this.
    pub(super) async fn sleep(&self) {
        while let Some(end) = self.paused_until() {
            _ = time::timeout_at(end, self.interrupted.notified()).await;
        }
    }
}

fn contexts(jobs: &[Job<'_>]) -> Contexts {
    jobs.iter().map(|it| it.context().map(Into::into)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inbox::message::Message;

    fn trickle(is_bulk: bool) -> Trickle {
        let policy = Policy {
            is_bulk,
            batch_size: 500,
            ..Policy::new("orders".into(), "inbox".into())
        };
        Trickle {
            pause: Duration::from_secs(3600),
            ..Trickle::new(&policy)
        }
    }

    /// Polls one message of each context, and finishes the list.
    fn run(trickle: &Trickle, contexts: impl IntoIterator<Item = u32>) -> Flow {
        assert_eq!(trickle.paused_until(), None);
        let message = |it: u32| Message::new("", "id", b"").context(it.to_string());
        let jobs = Vec::from_iter(contexts.into_iter().map(|it| Job::new(message(it), true)));
        let flow = trickle.end_poll(&trickle.begin_poll(), &jobs);
        trickle.follow_up(flow, trickle.to_follow(flow, &jobs));
        flow
    }

    #[test]
    fn a_trickle_pauses_after_its_follow_up_until_a_put() {
        for follow_up in [3..3, 3..5] {
            let trickle = trickle(true);
            assert_eq!(run(&trickle, 0..3), Flow::Trickle);
            run(&trickle, follow_up);
            assert_ne!(trickle.paused_until(), None);
            trickle.interrupt();
            assert_eq!(run(&trickle, [9]), Flow::Trickle);
        }
    }

    #[test]
    fn a_chain_in_a_trickle_needs_no_pause() {
        let trickle = trickle(true);
        run(&trickle, [0, 1]);
        for other in 2..11 {
            assert_eq!(run(&trickle, [0, other]), Flow::Backlog);
        }
    }

    #[test]
    fn a_busy_context_that_the_follow_up_has_missed_ends_the_pause() {
        for follow_up in [1..1, 1..3] {
            let trickle = trickle(true);
            run(&trickle, [0]);
            run(&trickle, follow_up);
            trickle.interrupt();
            assert_eq!(run(&trickle, [0]), Flow::Backlog);
        }
    }

    #[test]
    fn polls_after_a_suspect_never_pause() {
        let trickle = trickle(true);
        for context in 0..3 {
            trickle.note_suspect();
            assert_eq!(run(&trickle, [context]), Flow::Backlog);
        }
    }

    #[test]
    fn long_polls_and_single_message_handlers_never_pause() {
        for (trickle, length) in [(trickle(true), 100), (trickle(false), 1)] {
            for start in [0, 100, 200] {
                assert_eq!(run(&trickle, start..start + length), Flow::Backlog);
            }
        }
    }
}
