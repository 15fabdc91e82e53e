//! How many messages share a transaction in `work` (W37).

use std::time::Duration;

/// A batch costs the server more than a single take, and only pays off from this size.
pub(super) const SMALLEST_BATCH: usize = 4;

/// Batches grow while they take no longer than this.
const FAST: Duration = Duration::from_millis(50);

/// A batch that takes longer than this shrinks to what would have fitted.
const SLOW: Duration = Duration::from_millis(200);

/// It grows slowly and shrinks fast, between 1 and `batch_size`.
#[derive(Debug)]
pub(super) struct Size {
    current: f64,
    most: f64,
}

impl Size {
    /// Ten fast handlers come before the first batch.
    pub(super) fn new(batch_size: usize) -> Self {
        let most = batch_size as f64;
        Self {
            current: most.min(3.9),
            most,
        }
    }

    /// Returns 1 if messages go one by one.
    pub(super) fn get(&self) -> usize {
        // The sum of ten hundredths is rounded down.
        let size = (self.current + 1e-9) as usize;
        if size < SMALLEST_BATCH { 1 } else { size }
    }

    pub(super) fn succeeded(&mut self, messages: usize, took: Duration) {
        let size = self.get();
        self.set(match messages {
            1 if size == 1 && took <= FAST => self.current + 0.01,
            1 => self.current,
            _ if took > SLOW => self
                .current
                .min(messages as f64 * SLOW.div_duration_f64(took)),
            _ if took <= FAST && messages >= size => self.current + 1.0,
            _ => self.current,
        });
    }

    pub(super) fn batch_failed(&mut self) {
        self.set(self.current * 0.7);
    }

    fn set(&mut self, size: f64) {
        self.current = size.min(self.most).max(1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size after so many full batches, which each take so long.
    fn after(size: &mut Size, batches: usize, milliseconds: u64) -> usize {
        for _ in 0..batches {
            size.succeeded(size.get(), Duration::from_millis(milliseconds));
        }
        size.get()
    }

    #[test]
    fn it_grows_with_fast_handlers_and_shrinks_with_slow_or_failing_ones() {
        let size = &mut Size::new(50);
        assert_eq!(after(size, 100, 51), 1);
        assert_eq!(after(size, 9, 50), 1);
        assert_eq!(after(size, 1, 50), 4);
        assert_eq!(after(size, 6, 50), 10);
        size.succeeded(9, FAST);
        assert_eq!(size.get(), 10, "only a full batch counts");
        assert_eq!(after(size, 100, 1), 50);
        assert_eq!(after(size, 100, 200), 50);
        assert_eq!(after(size, 1, 400), 25);
        size.succeeded(50, 2 * SLOW);
        assert_eq!(size.get(), 25, "another batch that began at 50");
        size.batch_failed();
        assert_eq!(size.get(), 17);
        assert_eq!(after(size, 1, 60_000), 1);
        assert_eq!(after(size, 299, 1), 1);
        assert_eq!(after(size, 1, 1), 4);
    }

    #[test]
    fn a_limit_below_four_means_no_batches() {
        assert_eq!(after(&mut Size::new(3), 1000, 1), 1);
    }
}
