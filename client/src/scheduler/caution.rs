//! Limits how many lists of a bulk handler run at once, after two of them have conflicted (K1).
//!
//! A handler that locks its rows in no fixed order, or that runs at REPEATABLE READ, conflicts with itself whenever two
//! lists have a row in common. For a while, the loop then runs only as many lists at once as `process_batch` would for
//! one poll.

use std::time::Duration;

use tokio::time::Instant;

use crate::processing::bulk::MESSAGES_PER_TASK;

const CAUTION: Duration = Duration::from_mins(10);
const SLOW_LIST: Duration = Duration::from_secs(5);

/// A list, until all its parts have run.
pub(super) struct Running {
    /// When it has started, or after a conflict, when its last transaction has ended.
    active_at: Instant,
    /// Whether it has conflicted, and now runs in parts.
    pub(super) has_conflicted: bool,
    /// The time of its successful transactions.
    useful: Duration,
}

impl Running {
    pub(super) fn since(active_at: Instant) -> Self {
        Self {
            active_at,
            has_conflicted: false,
            useful: Duration::ZERO,
        }
    }
}

#[derive(Default)]
pub(super) struct Caution {
    began_at: Option<Instant>,
    /// The `useful` time of the last list.
    last_list: Duration,
}

impl Caution {
    pub(super) fn covers(&self, time: Instant) -> bool {
        self.began_at
            .is_some_and(|it| (it..it + CAUTION).contains(&time))
    }

    /// Returns whether it begins for the first time.
    pub(super) fn begin(&mut self, now: Instant) -> bool {
        !self.covers(now) && self.began_at.replace(now).is_none()
    }

    /// Only the parts of a conflict count as activity. Those of a timeout can each wait for the same lock.
    pub(super) fn note_transaction(
        &mut self,
        running: &mut Running,
        took: Duration,
        is_useful: bool,
        now: Instant,
    ) {
        if running.has_conflicted {
            running.active_at = now;
        }
        if is_useful {
            running.useful += took;
            self.last_list = running.useful;
        }
    }

    /// Returns whether a list has conflicted while the parts of another ran. Its own parts would go on fighting those.
    pub(super) fn must_give_way<'r>(
        &self,
        taken_at: Instant,
        mut others: impl Iterator<Item = &'r Running>,
    ) -> bool {
        self.covers(taken_at) && others.any(|it| it.has_conflicted && it.active_at >= taken_at)
    }

    /// Returns how long another list must wait beside the running ones, with so many messages in all.
    ///
    /// None starts beside a list that has conflicted, so that its parts can finish. A list no longer counts once its
    /// transaction is unusually slow. It may wait for a lock, and must not hold back all other keys.
    pub(super) fn wait<'r>(
        &self,
        running: impl Iterator<Item = &'r Running>,
        messages: usize,
        now: Instant,
    ) -> Duration {
        if !self.covers(now) {
            return Duration::ZERO;
        }
        let mut running = Vec::from_iter(running);
        running.sort_by_key(|it| it.active_at);
        let most = (messages / MESSAGES_PER_TASK).max(1);
        let in_parts = running.iter().filter(|it| it.has_conflicted);
        let in_the_way = in_parts.chain(running.iter().nth_back(most - 1));
        let patience = SLOW_LIST.max(2 * self.last_list);
        let waits = in_the_way.map(|it| patience.saturating_sub(now - it.active_at));
        waits.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn for_ten_minutes_each_list_needs_100_messages_or_a_slow_neighbour() {
        let (mut caution, start) = (Caution::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let wait = |caution: &Caution, messages, now| {
            let running = [1, 2].map(|age| Running::since(at(now - age)));
            caution.wait(running.iter(), messages, at(now)).as_secs()
        };
        assert_eq!(wait(&caution, 0, 5), 0);
        assert!(caution.begin(at(10)) && !caution.begin(at(20)));
        assert_eq!([0, 299, 300].map(|it| wait(&caution, it, 30)), [4, 3, 0]);
        caution.note_transaction(
            &mut Running::since(at(30)),
            Duration::from_secs(8),
            true,
            at(38),
        );
        assert_eq!([609, 610].map(|it| wait(&caution, 0, it)), [15, 0]);
        assert!(!caution.begin(at(700)) && caution.covers(at(700)));
    }

    #[test]
    fn only_the_parts_of_a_conflict_keep_other_lists_away() {
        let (mut caution, start) = (Caution::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        caution.begin(at(10));
        let mut list = Running::since(at(10));
        caution.note_transaction(&mut list, Duration::from_secs(20), false, at(30));
        assert_eq!(caution.wait([&list].into_iter(), 0, at(30)), Duration::ZERO);

        list.has_conflicted = true;
        caution.note_transaction(&mut list, Duration::ZERO, false, at(30));
        let wait = |now| caution.wait([&list, &Running::since(at(30))].into_iter(), 500, at(now));
        assert_eq!([31, 35].map(|it| wait(it).as_secs()), [4, 0]);
        let gives_way = |taken| caution.must_give_way(at(taken), [&list].into_iter());
        assert_eq!([9, 29, 31].map(gives_way), [false, true, false]);
    }
}
