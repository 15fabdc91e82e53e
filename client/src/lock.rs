//! Locks that cannot fail.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// No handler runs under one of the client's locks, so a panic leaves nothing half changed.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
