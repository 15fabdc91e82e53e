//! When idle workers poll (W19).

use std::{sync::Mutex, time::Duration};

use tokio::{sync::Notify, time};

use crate::lock::lock;

/// A poll skips a context that the broker's reader has locked, so an empty one is soon repeated.
const SHORTEST_WAIT: Duration = Duration::from_millis(10);

/// A message from the broker interrupts a longer wait.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// The wait for the next poll: none, then 10 ms, and each further time twice as long. It has one sleeper.
#[derive(Debug, Default)]
pub(crate) struct PollWait {
    wait: Mutex<Duration>,
    shortened: Notify,
}

impl PollWait {
    pub(crate) async fn sleep(&self, poll_interval: Duration) {
        loop {
            let wait = poll_interval.min(*lock(&self.wait));
            if wait.is_zero()
                || time::timeout(wait, self.shortened.notified())
                    .await
                    .is_err()
            {
                break;
            }
        }
        let mut wait = lock(&self.wait);
        *wait = wait.saturating_mul(2).min(poll_interval).max(SHORTEST_WAIT);
    }

    pub(crate) fn end(&self) {
        self.limit(Duration::ZERO);
    }

    pub(crate) fn shorten(&self) {
        self.limit(SHORTEST_WAIT);
    }

    /// The broker's message may have been stored, or have released others. Neither should wait for
    /// a long `poll_interval`.
    pub(crate) fn end_if_long(&self) {
        if *lock(&self.wait) > LONG_WAIT {
            self.end();
        }
    }

    fn limit(&self, to: Duration) {
        let mut wait = lock(&self.wait);
        if *wait > to {
            *wait = to;
            self.shortened.notify_one();
        }
    }
}
