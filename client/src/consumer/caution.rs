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
    /// When it has started, or when its last transaction has ended.
    pub(super) active_at: Instant,
    /// Whether it has conflicted, and now runs in parts.
    pub(super) has_conflicted: bool,
}

#[derive(Default)]
pub(super) struct Caution {
    began_at: Option<Instant>,
    /// How long the last successful list has taken, with all its parts.
    pub(super) last_list: Duration,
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
        let most = match running.iter().any(|it| it.has_conflicted) {
            true => 1,
            false => (messages / MESSAGES_PER_TASK).max(1),
        };
        let patience = SLOW_LIST.max(2 * self.last_list);
        let in_the_way = running.iter().nth_back(most - 1);
        in_the_way.map_or(Duration::ZERO, |it| {
            patience.saturating_sub(now - it.active_at)
        })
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
            let running = [1, 2].map(|age| Running {
                active_at: at(now - age),
                has_conflicted: false,
            });
            caution.wait(running.iter(), messages, at(now)).as_secs()
        };
        assert_eq!(wait(&caution, 0, 5), 0);
        assert!(caution.begin(at(10)) && !caution.begin(at(20)));
        assert_eq!([0, 299, 300].map(|it| wait(&caution, it, 30)), [4, 3, 0]);
        let loser = Running {
            active_at: at(30),
            has_conflicted: true,
        };
        let gives_way = |taken| caution.must_give_way(at(taken), [&loser].into_iter());
        assert_eq!([9, 29, 31].map(gives_way), [false, true, false]);
        assert_eq!(caution.wait([loser].iter(), 500, at(30)), SLOW_LIST);
        caution.last_list = Duration::from_secs(8);
        assert_eq!([609, 610].map(|it| wait(&caution, 0, it)), [15, 0]);
        assert!(!caution.begin(at(700)) && caution.covers(at(700)));
    }
}
