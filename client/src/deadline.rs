//! Notices a connection that has fallen silent, as behind a proxy after a failover (W28).

use std::time::Duration;

use tokio::time;
use tracing::warn;

use crate::error::Error;

/// How long the server may take for a statement that waits for no handler.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

/// Gives up on a statement of the client at the limit. The server may still be running it.
pub(crate) async fn within<T>(
    limit: impl Into<Option<Duration>>,
    statement: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(limit) = limit.into() else {
        return statement.await;
    };
    time::timeout(limit, statement).await.unwrap_or_else(|_| {
        warn!(?limit, "the database has not answered in time");
        Err(Error::silent())
    })
}
