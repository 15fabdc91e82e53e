//! How many messages share a transaction (W37).

use std::{sync::Mutex, time::Duration};

use crate::lock::lock;

/// A batch costs the server more than a single take, and only pays off from this size.
pub(crate) const SMALLEST_BATCH: usize = 4;

/// Single messages that take no longer than this lead to batches.
const FAST_MESSAGE: Duration = Duration::from_millis(50);

/// Batches grow while they take no longer than this. With 50 ms, 16 at once stayed at 4 to 7 messages.
const FAST_BATCH: Duration = Duration::from_millis(150);

/// A batch that takes longer than this shrinks to what would have fitted.
const SLOW: Duration = Duration::from_millis(200);

/// Without batches, the size grows by this much for each fast message, unless batches keep failing.
const STEP: f64 = 0.01;
const SMALLEST_STEP: f64 = 0.0001;

/// After so many falls, the log says that batches keep failing.
const FALLS_TO_WARN: i32 = 3;

/// The current size of batches, which grows slowly and shrinks fast, between 1 and `batch_size`.
#[derive(Debug)]
pub(crate) struct BatchSize(Mutex<State>);

/// Counts the reductions of the size. One stall hits all running batches, so a batch lowers the size
/// only in the generation in which it began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Generation(u64);

#[derive(Debug)]
struct State {
    current: f64,
    most: f64,
    generation: Generation,
    /// How often the size has fallen below [`SMALLEST_BATCH`] since a batch has succeeded.
    falls: i32,
    has_warned: bool,
}

impl BatchSize {
    pub(crate) fn for_reader(batch_size: usize) -> Self {
        Self::new(4.0, batch_size)
    }

    /// Ten fast handlers come before the first batch, so that slow ones are spread over all workers.
    pub(crate) fn for_workers(batch_size: usize) -> Self {
        Self::new(3.9, batch_size)
    }

    /// A bulk handler's lists are as long as possible from the start, and never change the size.
    pub(crate) fn for_lists(batch_size: usize) -> Self {
        Self::new(f64::MAX, batch_size)
    }

    fn new(start: f64, batch_size: usize) -> Self {
        let most = batch_size as f64;
        Self(Mutex::new(State {
            current: most.min(start),
            most,
            generation: Generation(0),
            falls: 0,
            has_warned: false,
        }))
    }

    /// Returns 1 if messages go one by one.
    pub(crate) fn get(&self) -> usize {
        lock(&self.0).get()
    }

    pub(crate) fn generation(&self) -> Generation {
        lock(&self.0).generation
    }

    pub(crate) fn after_single(&self, took: Duration) {
        let mut size = lock(&self.0);
        if size.get() == 1 && took <= FAST_MESSAGE {
            let step = STEP / 2_f64.powi(size.falls.max(1) - 1);
            let next = size.current + step.max(SMALLEST_STEP);
            size.set(next);
        }
    }

    pub(crate) fn after_batch(&self, generation: Generation, messages: usize, took: Duration) {
        let mut size = lock(&self.0);
        size.falls = 0;
        if took <= FAST_BATCH && messages >= size.get() {
            let next = size.current + 1.0;
            size.set(next);
        } else if generation == size.generation {
            let next = size.fitting(messages, took);
            size.set(next);
        }
    }

    /// Takes the number of messages that the batch has reached. Returns `true` once, when batches keep failing.
    pub(crate) fn after_failed_batch(
        &self,
        generation: Generation,
        messages: usize,
        took: Duration,
    ) -> bool {
        let mut size = lock(&self.0);
        if generation != size.generation {
            return false;
        }
        let next = size.fitting(messages, took) * 0.7;
        size.set(next);
        let must_warn = size.falls >= FALLS_TO_WARN && !size.has_warned;
        size.has_warned |= must_warn;
        must_warn
    }
}

impl State {
    fn get(&self) -> usize {
        // The sum of ten hundredths is rounded down.
        let size = (self.current + 1e-9) as usize;
        if size < SMALLEST_BATCH { 1 } else { size }
    }

    fn fitting(&self, messages: usize, took: Duration) -> f64 {
        if took > SLOW {
            self.current
                .min(messages as f64 * SLOW.div_duration_f64(took))
        } else {
            self.current
        }
    }

    fn set(&mut self, size: f64) {
        let had_batches = self.get() > 1;
        self.generation.0 += u64::from(size < self.current);
        self.current = size.min(self.most).max(1.0);
        self.falls = self
            .falls
            .saturating_add((had_batches && self.get() == 1).into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size after so many full batches, which each take so long.
    fn after(size: &BatchSize, batches: usize, milliseconds: u64) -> usize {
        for _ in 0..batches {
            match size.get() {
                1 => size.after_single(Duration::from_millis(milliseconds)),
                full => {
                    size.after_batch(size.generation(), full, Duration::from_millis(milliseconds))
                }
            }
        }
        size.get()
    }

    #[test]
    fn it_grows_with_fast_handlers_and_shrinks_with_slow_or_failing_ones() {
        let size = &BatchSize::for_workers(50);
        assert_eq!(after(size, 100, 51), 1);
        assert_eq!(after(size, 9, 50), 1);
        assert_eq!(after(size, 1, 50), 4);
        assert_eq!(after(size, 6, 150), 10);
        assert_eq!(after(size, 6, 151), 10);
        size.after_batch(size.generation(), 9, FAST_BATCH);
        assert_eq!(size.get(), 10, "only a full batch counts");
        assert_eq!(after(size, 100, 1), 50);
        assert_eq!(after(size, 100, 200), 50);
        assert_eq!(after(size, 1, 400), 25);
        size.after_failed_batch(size.generation(), 25, FAST_BATCH);
        assert_eq!(size.get(), 17);
        assert_eq!(after(size, 1, 60_000), 1);
        assert_eq!(after(size, 299, 1), 1);
        assert_eq!(after(size, 1, 1), 4);
        size.after_failed_batch(size.generation(), 1, 10 * SLOW);
        assert_eq!(
            after(size, 599, 1),
            1,
            "it was slow too, and has fallen again"
        );
    }

    #[test]
    fn batches_that_keep_failing_are_tried_less_and_less_often() {
        let size = &BatchSize::for_reader(50);
        let fail = || {
            let must_warn = size.after_failed_batch(size.generation(), 4, FAST_BATCH);
            let singles = (1..).find(|_| after(size, 1, 1) == 4);
            (singles.unwrap_or(0), must_warn)
        };
        assert_eq!(
            [fail(), fail(), fail(), fail()],
            [(120, false), (240, false), (480, true), (960, false)]
        );
        assert_eq!([(); 10].map(|()| fail())[9], (12_000, false));
        size.after_batch(size.generation(), 4, SLOW);
        assert_eq!(fail(), (120, false));
    }

    #[test]
    fn one_stall_shrinks_it_once() {
        let size = &BatchSize::for_reader(20);
        assert_eq!(after(size, 16, 1), 20);
        let before_the_stall = size.generation();
        for _ in 0..16 {
            size.after_failed_batch(before_the_stall, 20, FAST_BATCH);
        }
        size.after_batch(before_the_stall, 20, 10 * SLOW);
        assert_eq!(size.get(), 14);

        let before_it_grew = size.generation();
        size.after_batch(before_the_stall, 20, FAST_BATCH);
        assert_eq!(size.get(), 15, "a batch that the stall has missed counts");
        size.after_failed_batch(before_it_grew, 14, FAST_BATCH);
        assert_eq!(size.get(), 10);
    }

    #[test]
    fn a_limit_below_four_means_no_batches() {
        assert_eq!(after(&BatchSize::for_reader(3), 1000, 1), 1);
    }
}
