//! Work that gives up instead of waiting for a lock.

use std::ffi::CString;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use pgrx::pg_sys;
use pgrx::{PgSqlErrorCode, PgTryBuilder, check_for_interrupts};

/// Runs `work` in a subtransaction and returns its result. If a lock is not available in time, or if `work` returns
/// `None`, rolls `work` back and returns `None`.
pub fn with_lock_timeout<T>(timeout: Duration, work: impl FnOnce() -> Option<T>) -> Option<T> {
    // SAFETY: PL/pgSQL runs its exception blocks in the same order. Starting and ending a
    // subtransaction changes the memory context and the resource owner, so every path restores them.
    unsafe {
        let memory_context = pg_sys::CurrentMemoryContext;
        let resource_owner = pg_sys::CurrentResourceOwner;
        let outside = move || {
            pg_sys::MemoryContextSwitchTo(memory_context);
            pg_sys::CurrentResourceOwner = resource_owner;
        };
        let roll_back = move || {
            pg_sys::RollbackAndReleaseCurrentSubTransaction();
            outside();
        };
        pg_sys::BeginInternalSubTransaction(std::ptr::null());
        pg_sys::MemoryContextSwitchTo(memory_context);
        let work = AssertUnwindSafe(work);
        PgTryBuilder::new(AssertUnwindSafe(move || {
            let setting_level = pg_sys::NewGUCNestLevel();
            set_lock_timeout(timeout);
            let result = { work }.0();
            // A timeout that is over just as the lock arrives is only reported at the next check. It must not come after this block.
            check_for_interrupts!();
            pg_sys::AtEOXact_GUC(true, setting_level);
            if result.is_some() {
                pg_sys::ReleaseCurrentSubTransaction();
                outside();
            } else {
                roll_back();
            }
            result
        }))
        .catch_when(PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, move |_| {
            roll_back();
            None
        })
        .catch_others(move |error| {
            roll_back();
            error.rethrow()
        })
        .catch_rust_panic(move |error| {
            roll_back();
            error.rethrow()
        })
        .execute()
    }
}

/// Sets `lock_timeout` until the current nest level of settings ends.
fn set_lock_timeout(timeout: Duration) {
    let value = CString::new(timeout.as_millis().to_string()).unwrap_or_default();
    // SAFETY: the texts are NUL-terminated, and every user may change this setting.
    unsafe {
        pg_sys::set_config_option(
            c"lock_timeout".as_ptr(),
            value.as_ptr(),
            pg_sys::GucContext::PGC_USERSET,
            pg_sys::GucSource::PGC_S_SESSION,
            pg_sys::GucAction::GUC_ACTION_SAVE,
            true,
            0,
            false,
        );
    }
}
