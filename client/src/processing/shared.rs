//! The live state that a consumer shares with its clones and its workers.

use std::{
    collections::HashSet,
    sync::{Arc, atomic::AtomicBool},
};

use parking_lot::Mutex;

use super::{
    list_length::ListLength,
    patience::{Commits, Patience},
    permits::Permits,
    running::{Running, StartTimes},
    stand_in::StandIns,
};

#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) running: Running,
    /// The Kafka loops' running calls of `identify`.
    pub(crate) identifying: StartTimes,
    /// The running Kafka loops, and each present reason why one of them is not ready.
    pub(crate) loops: StartTimes,
    pub(crate) unready: StartTimes,
    /// The reasons for which the client has already warned that a list has failed without a bad message.
    pub(crate) logged_reasons: Mutex<HashSet<String>>,
    pub(crate) has_warned_of_test_pool: AtomicBool,
    /// Whether a handler has left a role that may not call `inbox_done`. The client then no longer tries that call
    /// with the handler's role, because the server logs each refusal.
    pub(crate) has_refused_role: AtomicBool,
    pub(crate) list_length: ListLength,
    pub(crate) stand_ins: StandIns,
    /// The deadline of polls.
    pub(crate) polls: Patience,
    /// The deadline of the calls that can wait for a handler's locks, such as a take.
    pub(crate) calls: Patience,
    /// This and `permits` belong to the pool, and are shared by all consumers of an `Inbox`.
    pub(crate) commits: Arc<Commits>,
    pub(crate) permits: Arc<Permits>,
}
