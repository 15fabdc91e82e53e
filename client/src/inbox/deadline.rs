//! Time limits that do not count the time in which other code has blocked the task or the process.

use std::{future::poll_fn, mem, pin::pin, time::Duration};

use tokio::time::{self, Instant, error::Elapsed};
use tracing::warn;

use super::error::Error;

/// How long the server may take for one of the client's own statements, such as BEGIN, that never has to wait for a
/// handler's locks (W28).
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

/// A time limit is counted down in steps of this length. If the process stalls, however long, that uses up only one
/// step.
const STEP: Duration = Duration::from_millis(100);

/// Limits how long a future may wait and run. If the process was stalled during the last step, the future gets one more
/// step, because its answer may have arrived in the meantime and not have been read yet.
pub(crate) async fn timeout<T>(
    limit: Duration,
    future: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let (mut future, mut left, mut has_extra_step) = (pin!(future), limit, true);
    loop {
        let (step, start, mut running) = (left.min(STEP), Instant::now(), Duration::ZERO);
        let measured = poll_fn(|context| {
            let start = Instant::now();
            let state = future.as_mut().poll(context);
            running += start.elapsed();
            state
        });
        let result = time::timeout(step, measured).await;
        let used = step.max(running);
        left = left.saturating_sub(used);
        if left.is_zero() && start.elapsed() > used + STEP && mem::take(&mut has_extra_step) {
            left = STEP;
        }
        if result.is_ok() || left.is_zero() {
            return result;
        }
    }
}

/// Runs one of the client's own statements, and returns `Error::silent` if it has no answer within the limit. A
/// connection can fall *silent*: it stays open, but never answers, as behind a proxy after a failover. After this
/// error, the server may still be running the statement.
pub(crate) async fn within<T>(
    limit: Duration,
    statement: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    timeout(limit, statement).await.unwrap_or_else(|_| {
        warn!(?limit, "the database has not answered in time");
        Err(Error::silent())
    })
}
