//! What the search of a failed list notes on its jobs (W43).

use std::sync::{Arc, atomic::AtomicUsize};

/// What the failed lists of a job have left on it.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// Whether the job is the last of a part.
    pub(crate) ends_part: bool,
    pub(super) has_met_outage: bool,
    /// The hints that count towards their limit.
    pub(super) hints: u8,
    /// The search of the latest list.
    pub(super) search: Option<Arc<Search>>,
}

/// Shows whether a failed list had a bad message at all.
#[derive(Debug)]
pub(super) struct Search {
    /// The SQLSTATE or the kind of the error. Its text could quote a payload.
    pub(super) reason: String,
    /// How many messages have not succeeded since.
    pub(super) left: AtomicUsize,
}
