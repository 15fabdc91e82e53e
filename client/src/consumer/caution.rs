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

#[derive(Default)]
pub(super) struct Caution {
    began_at: Option<Instant>,
    /// How long the last successful list has taken.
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

    /// Returns how long another list must wait beside those that have started at these ascending times, with so many
    /// messages in all. A list no longer counts once it is unusually slow. It may wait for a lock, and must not hold
    /// back all other keys.
    pub(super) fn wait(&self, starts: &[Instant], messages: usize, now: Instant) -> Duration {
        let most = (messages / MESSAGES_PER_TASK).max(1);
        match starts.iter().nth_back(most - 1) {
            Some(&start) if self.covers(now) => SLOW_LIST
                .max(2 * self.last_list)
                .saturating_sub(now - start),
            _ => Duration::ZERO,
        }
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
            let starts = [at(now - 2), at(now - 1)];
            caution.wait(&starts, messages, at(now)).as_secs()
        };
        assert_eq!(wait(&caution, 0, 5), 0);
        assert!(caution.begin(at(10)) && !caution.begin(at(20)));
        assert_eq!([0, 299, 300].map(|it| wait(&caution, it, 30)), [4, 3, 0]);
        caution.last_list = Duration::from_secs(8);
        assert_eq!([609, 610].map(|it| wait(&caution, 0, it)), [15, 0]);
        assert!(!caution.begin(at(700)) && caution.covers(at(700)));
    }
}
