//! Throughput: how fast the server's counters have grown since an earlier page view.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// Counters, or their growth per minute, by name.
pub(crate) type Numbers = HashMap<String, f64>;

/// Messages per minute. The first page view has none yet.
pub(crate) struct Rates {
    /// For the whole inbox: `claims` that were inserted, and stored messages that were `taken`.
    pub(crate) writes: Option<Numbers>,
    /// What each consumer has processed.
    pub(crate) owners: Option<Numbers>,
    /// Whether the server counts that, which needs the preloaded library.
    pub(crate) has_owners: bool,
}

/// An older sample says little about the present.
const WINDOW: Duration = Duration::from_secs(60);

/// A session reports to the server's statistics at most once a second.
const RESOLUTION: Duration = Duration::from_secs(1);

/// The samples of the last minute.
#[derive(Default)]
pub(crate) struct Meter(Mutex<VecDeque<(Instant, Numbers)>>);

impl Meter {
    /// Adds a sample, and returns the growth per minute. That needs an earlier sample.
    pub(crate) fn rates(&self, now: Instant, counters: Numbers) -> Option<Numbers> {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        samples.retain(|(time, _)| now - *time <= WINDOW);
        if samples.back().is_none_or(|it| now - it.0 >= RESOLUTION) {
            samples.push_back((now, counters.clone()));
        }
        let (start, first) = samples.front().filter(|it| now - it.0 >= RESOLUTION)?;
        let minutes = (now - *start).as_secs_f64() / 60.0;
        let rate = |(name, counter): (String, f64)| {
            // A counter that has shrunk was reset.
            let before = first.get(&name).filter(|it| **it <= counter);
            let rate = (counter - before.unwrap_or(&0.0)) / minutes;
            (name, rate)
        };
        Some(counters.into_iter().map(rate).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_covers_at_most_the_last_minute() {
        let (meter, start) = (Meter::default(), Instant::now());
        let rates = [(0, 9), (30, 59), (60, 69), (90, 89), (120, 5), (999, 50)].map(|(at, n)| {
            let counters = Numbers::from([(String::new(), f64::from(n))]);
            let rates = meter.rates(start + Duration::from_secs(at), counters);
            rates.map(|it| it[""] as i64)
        });
        assert_eq!(rates, [None, Some(100), Some(60), Some(30), Some(5), None]);
    }
}
