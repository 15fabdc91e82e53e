//! `/healthz`, for load balancers and monitors.

use std::{sync::Arc, time::Duration};

use axum::{extract::State, http::StatusCode};
use tokio::time::timeout;

use crate::database::Database;

/// A probe gets its answer even if the database hangs.
const PATIENCE: Duration = Duration::from_secs(10);

/// Says whether the console can read its inbox. A probe has no login and uses any host name, so it
/// learns nothing else. Each page names the cause.
pub(crate) async fn health(State(database): State<Arc<Database>>) -> (StatusCode, &'static str) {
    let read = async {
        let session = database.open(None).await.ok()?;
        let sql = "SELECT id FROM inbox_messages LIMIT 0";
        session.query::<i64>(sql, &[]).await.ok()
    };
    match timeout(PATIENCE, read).await {
        Ok(Some(_)) => (StatusCode::OK, "ok\n"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "cannot read the inbox\n"),
    }
}
