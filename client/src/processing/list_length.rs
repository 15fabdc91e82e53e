//! How long a bulk handler's lists are while messages fail (W45).
//!
//! A list that fails runs again, so the work that a failure wastes grows with the length of lists.

use parking_lot::Mutex;

/// So many lists fit between two failures, so that most of them succeed at once.
const LISTS_PER_FAILURE: usize = 3;

/// The average follows about so many failures.
const SMOOTHING: f64 = 4.0;

/// The fixed cost of a list is that of about 50 messages, so shorter lists would cost more than they save.
const SHORTEST: usize = 80;

/// The failures of a consumer's reader and workers, which decide the length of their lists.
#[derive(Debug, Default)]
pub(crate) struct ListLength(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// How many messages have finished since the last failure.
    run: usize,
    /// The moving average of the runs between failures. `None` if there was no failure lately.
    gap: Option<f64>,
}

impl ListLength {
    pub(crate) fn get(&self, batch_size: usize) -> usize {
        let state = self.0.lock();
        state.gap.map_or(batch_size, |gap| {
            let length = state.run.max(gap as usize) / LISTS_PER_FAILURE;
            length.max(SHORTEST).min(batch_size)
        })
    }

    /// Counts messages that have finished without a failure of their own.
    pub(crate) fn after_finished(&self, messages: usize, batch_size: usize) {
        let mut state = self.0.lock();
        state.run = state.run.saturating_add(messages);
        if state.run >= LISTS_PER_FAILURE * batch_size {
            state.gap = None;
        }
    }

    pub(crate) fn after_failure(&self) {
        let mut state = self.0.lock();
        let run = state.run as f64;
        state.gap = Some(state.gap.map_or(run, |gap| gap + (run - gap) / SMOOTHING));
        state.run = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the length after so many failures, each of which follows a run of this length.
    fn after(length: &ListLength, failures: usize, run: usize) -> usize {
        for _ in 0..failures {
            length.after_finished(run, 500);
            length.after_failure();
        }
        length.get(500)
    }

    #[test]
    fn it_follows_the_distance_between_failures() {
        let length = &ListLength::default();
        assert_eq!(length.get(500), 500);
        assert_eq!(after(length, 1, 1_000_000), 500, "a rare failure");
        assert_eq!(after(length, 1, 1500), 500);
        assert_eq!(after(length, 1, 300), 400);
        assert_eq!(after(length, 50, 450), 150);
        assert_eq!(after(length, 50, 0), 80);
        assert_eq!(length.get(10), 10, "`batch_size` is the upper limit");
    }

    #[test]
    fn it_is_full_again_soon_after_the_failures_end() {
        let length = &ListLength::default();
        after(length, 100, 0);
        let mut lists = 0;
        while let short @ ..500 = length.get(500) {
            length.after_finished(short, 500);
            lists += 1;
        }
        assert_eq!(lists, 10);
        assert_eq!(after(length, 1, 0), 500, "the old failures are forgotten");
    }
}
