//! Stops the Kafka loop from reading while it holds too many records, and notices if it then stands still (K1).

use std::time::Duration;

use tokio::time::Instant;

/// While messages finish, the loop reads one record this often at a bound. Kafka removes a member that reads none.
pub(super) const KEEP_ALIVE: Duration = Duration::from_secs(1);

pub(super) struct Held {
    pub(super) unfinished: usize,
    /// The size of the unfinished records.
    pub(super) bytes: usize,
    /// Finished records that wait behind an unfinished one. After a crash, Kafka delivers them all again.
    pub(super) unacknowledged: usize,
}

impl Held {
    /// Names the bound that the loop has reached, if any. Its last poll can exceed a bound.
    pub(super) fn bound(&self) -> Option<&'static str> {
        if self.unfinished >= 5000 {
            Some("5,000 unfinished records")
        } else if self.bytes >= 64 << 20 {
            Some("64 MiB of unfinished records")
        } else if self.unacknowledged >= 100_000 {
            Some("100,000 records that are finished but not acknowledged")
        } else {
            None
        }
    }
}

#[derive(Default)]
pub(super) struct Progress {
    last_at: Option<Instant>,
    /// Since when the loop has been at a bound without progress.
    stalled_since: Option<Instant>,
    is_reported: bool,
}

impl Progress {
    /// Call it when a message other than the newest has finished. If the newest counted, each record of `may_read_one`
    /// would earn the next, for ever.
    pub(super) fn note(&mut self, now: Instant) {
        *self = Self {
            last_at: Some(now),
            ..Self::default()
        };
    }

    pub(super) fn may_read_one(&self, read_at: Instant, now: Instant) -> bool {
        self.last_at >= Some(read_at) && now >= read_at + KEEP_ALIVE
    }

    /// Returns `true`, once, when the loop has been at a bound without progress for the lease.
    pub(super) fn is_newly_stalled(
        &mut self,
        is_at_bound: bool,
        now: Instant,
        lease: Duration,
    ) -> bool {
        if !is_at_bound {
            (self.stalled_since, self.is_reported) = (None, false);
            return false;
        }
        let since = *self.stalled_since.get_or_insert(now);
        let is_due = now - since >= lease && !self.is_reported;
        self.is_reported |= is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bound_has_its_name() {
        let bound = |unfinished, bytes, unacknowledged| {
            let held = Held {
                unfinished,
                bytes,
                unacknowledged,
            };
            held.bound().and_then(|it| it.split(' ').next())
        };
        assert_eq!(bound(4999, (64 << 20) - 1, 99_999), None);
        assert_eq!(bound(5000, 0, 0), Some("5,000"));
        assert_eq!(bound(1, 64 << 20, 0), Some("64"));
        assert_eq!(bound(1, 0, 100_000), Some("100,000"));
    }

    #[test]
    fn progress_earns_one_record_a_second() {
        let (mut progress, start) = (Progress::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        assert!(!progress.may_read_one(at(0), at(9000)));
        progress.note(at(200));
        assert!(!progress.may_read_one(at(0), at(999)));
        assert!(progress.may_read_one(at(0), at(1000)));
        assert!(!progress.may_read_one(at(1000), at(9000)));
    }

    #[test]
    fn each_stall_is_reported_once() {
        let (mut progress, start) = (Progress::default(), Instant::now());
        let mut reports = Vec::new();
        for second in 0..200 {
            let now = start + Duration::from_secs(second);
            if [60, 100].contains(&second) {
                progress.note(now);
            }
            if progress.is_newly_stalled(second >= 40, now, Duration::from_secs(30)) {
                reports.push(second);
            }
        }
        assert_eq!(reports, [90, 130]);
    }
}
