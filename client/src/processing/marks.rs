//! The notes that `search.rs` leaves on jobs when it splits a bulk handler's failed list into parts (W43).

use std::sync::{Arc, atomic::AtomicUsize};

/// What a job remembers of the failed lists that it has been in.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// Whether the job is the last of a part, so that the next job begins a new list.
    pub(crate) ends_part: bool,
    pub(super) has_met_outage: bool,
    /// How many hints have been followed for the job's lists. A hint is an error that names the bad message, and
    /// `MOST_HINTS` in `search.rs` limits this count.
    pub(super) hints: u8,
    /// The search for the bad message of the last failed list that the job was in.
    pub(super) search: Option<Arc<Search>>,
}

/// Counts down the messages of a failed list as they succeed. If all of them do, the list had no bad message.
#[derive(Debug)]
pub(super) struct Search {
    /// The SQLSTATE or the kind of the error. Its text could quote a payload.
    pub(super) reason: String,
    /// How many messages of the list have not succeeded yet.
    pub(super) left: AtomicUsize,
}
