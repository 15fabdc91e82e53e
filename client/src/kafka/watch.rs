//! Reports a call of `identify` that outlives the lease, and so holds up all partitions. It cancels nothing.

use std::{
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use tracing::warn;

use crate::{
    lock::lock,
    processing::{policy::Policy, running::StartTimes},
};

const TICK: Duration = Duration::from_secs(1);

pub(super) struct Watch<'c> {
    /// The consumer's, for `is_alive`.
    start_times: &'c StartTimes,
    /// The start of the running call, and its record.
    unreported: Arc<Mutex<Option<(Instant, String)>>>,
}

impl<'c> Watch<'c> {
    /// It looks from a thread of its own, because `identify` may block the runtime. That thread ends after the watch.
    pub(super) fn start(policy: &Policy, start_times: &'c StartTimes) -> Self {
        let watch = Self {
            start_times,
            unreported: Arc::default(),
        };
        let (consumer, lease) = (policy.name.clone(), policy.lease);
        let watched = Arc::downgrade(&watch.unreported);
        // If there is no thread to be had, `is_alive` still notices.
        _ = thread::Builder::new().spawn(move || {
            while let Some(call) = watched.upgrade() {
                let overdue = lock(&call).take_if(|(start, _)| start.elapsed() >= lease);
                if let Some((_, record)) = overdue {
                    warn!(
                        consumer,
                        record, "identify has outlived the lease, and all records wait for it"
                    );
                }
                drop(call);
                thread::sleep(TICK);
            }
        });
        watch
    }

    pub(super) async fn during<T>(&self, record: String, call: impl Future<Output = T>) -> T {
        let _running = self.start_times.add();
        *lock(&self.unreported) = Some((Instant::now(), record));
        let result = call.await;
        *lock(&self.unreported) = None;
        result
    }
}
