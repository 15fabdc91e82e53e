//! The settings of a consumer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::{
    deadline::{DEADLINE, within},
    driver::Isolation,
    error::Error,
    inbox::{
        call::{Call, Retries},
        delivery::Delivery,
    },
};

#[derive(Debug, Clone)]
pub(crate) struct Policy {
    pub(crate) name: String,
    /// `None` leaves it to the `search_path`.
    pub(crate) schema: Option<String>,
    pub(crate) retries: Retries,
    /// Whether a handler's conflict with another transaction uses an attempt.
    pub(crate) counts_conflicts: bool,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) lease: Duration,
    pub(crate) poll_interval: Duration,
    pub(crate) shutdown_timeout: Option<Duration>,
    pub(crate) batch_size: usize,
    pub(crate) commits: CommitDeadline,
}

impl Policy {
    pub(crate) fn new(name: String) -> Self {
        Self {
            name,
            schema: None,
            retries: Retries::default(),
            counts_conflicts: false,
            isolation: None,
            timeout: None,
            lease: Duration::from_secs(30),
            poll_interval: Duration::from_secs(1),
            shutdown_timeout: None,
            batch_size: 1,
            commits: CommitDeadline::default(),
        }
    }

    pub(crate) fn qualify<'a, T>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        call.in_schema(self.schema.as_deref())
    }

    /// Returns how long a statement may take that can wait for a handler (W28). A message from the
    /// broker may wait for its duplicate's handler however long that takes.
    pub(crate) fn patience(&self, delivery: &Delivery<'_, '_>) -> Option<Duration> {
        delivery
            .is_leased
            .then(|| self.lease.saturating_add(DEADLINE))
    }
}

/// While the synchronous standby is away, each COMMIT that is given up leaves a waiting session behind.
/// So after one has missed its deadline, a consumer's COMMITs get none until one of them succeeds (W40).
#[derive(Debug, Clone, Default)]
pub(crate) struct CommitDeadline {
    is_suspended: Arc<AtomicBool>,
}

impl CommitDeadline {
    pub(crate) async fn within<T>(
        &self,
        limit: Option<Duration>,
        commit: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let limit = limit.filter(|_| !self.is_suspended.load(Relaxed));
        let answer = within(limit, async { Ok(commit.await) }).await;
        if !matches!(answer, Ok(Err(_))) {
            self.is_suspended.store(answer.is_err(), Relaxed);
        }
        answer.map_err(Error::at_commit)?
    }
}
