//! Tells the inbox how far each partition is finished (K8). No record waits for that.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time;
use tracing::debug;

use super::{calls::note_offsets, offsets::Offsets};
use crate::{processing::pool::Pool, scheduler::runner::Runner};

/// librdkafka's default for commits. A crash leaves about as many records without a note as without a commit.
const INTERVAL: Duration = Duration::from_secs(5);

/// An outage of the database delays the end of the loop by this time.
const LAST_NOTE: Duration = Duration::from_secs(2);

/// Never returns.
pub(super) async fn keep_noting<P: Pool>(runner: &Runner<P>, offsets: &Mutex<Offsets>) {
    loop {
        time::sleep(INTERVAL).await;
        note(runner, offsets).await;
    }
}

pub(super) async fn note_at_end<P: Pool>(runner: &Runner<P>, offsets: &Mutex<Offsets>) {
    _ = time::timeout(LAST_NOTE, note(runner, offsets)).await;
}

async fn note<P: Pool>(runner: &Runner<P>, offsets: &Mutex<Offsets>) {
    let notes = offsets.lock().notes_due();
    if notes.is_empty() {
        return;
    }
    let records = notes.iter().map(|it| it.next_record.clone()).collect();
    match note_offsets(runner, records).await {
        Ok(()) => offsets.lock().have_noted(notes),
        Err(error) => debug!(
            consumer = runner.policy.name,
            sqlstate = error.sqlstate(),
            "cannot note the offsets"
        ),
    }
}
