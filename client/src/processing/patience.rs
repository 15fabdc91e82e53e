//! The deadlines of statements that may rightly wait (W28, W40).

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use tokio::sync::{Mutex, MutexGuard};

use crate::{
    deadline::{DEADLINE, timeout, within},
    error::{BehindTrial, Error},
};

/// How long a transaction waits for the trial. A longer wait could cost a transaction its lease or its session, and so an attempt.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The deadline of one kind of statement. It doubles with each miss in a row.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    misses: AtomicU32,
}

impl Patience {
    pub(crate) async fn within<T>(
        &self,
        lease: Duration,
        statement: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let misses = self.misses.load(Relaxed);
        let factor = 2_u32.saturating_pow(misses);
        let limit = lease.saturating_add(DEADLINE).saturating_mul(factor);
        let result = within(limit, statement).await;
        match &result {
            Ok(_) => self.misses.store(0, Relaxed),
            // Statements that miss the same deadline count once.
            Err(error) if error.is_silent() => _ = self.misses.fetch_max(misses + 1, Relaxed),
            Err(_) => {}
        }
        result
    }
}

/// The COMMITs of one pool. While the synchronous standby is away, each that is given up leaves a waiting
/// session behind, so after a miss only one at a time is tried: the *trial*.
#[derive(Debug, Default)]
pub(crate) struct Commits {
    patience: Patience,
    trial: Mutex<()>,
}

impl Commits {
    /// Returns at once unless a COMMIT has missed its deadline. Otherwise it waits for the right to be the trial.
    pub(crate) async fn admit(&self) -> Result<Option<MutexGuard<'_, ()>>, Error> {
        let has_missed = || self.patience.misses.load(Relaxed) > 0;
        if !has_missed() {
            return Ok(None);
        }
        let trial = timeout(TRIAL_TIMEOUT, self.trial.lock()).await;
        let trial = trial.map_err(|_| Error::database(BehindTrial))?;
        Ok(has_missed().then_some(trial))
    }

    pub(crate) async fn run(
        &self,
        lease: Duration,
        commit: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let _trial = self.admit().await?;
        match self.patience.within(lease, commit).await {
            Err(error) if error.is_silent() => Err(Error::at_commit(error)),
            result => result,
        }
    }
}
