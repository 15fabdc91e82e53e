//! What `cargo pgrx test` runs: it installs the extension in pgrx's own way. All other tests are in the folder `tests`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[pgrx::pg_schema]
mod tests {
    use std::time::Duration;

    use pgrx::prelude::*;

    use crate::base::nowait::with_lock_timeout;

    unsafe extern "C-unwind" {
        fn enable_timeout_after(timeout: i32, milliseconds: i32);
    }
    const LOCK_TIMEOUT: i32 = 2;

    #[pg_test]
    fn a_message_is_claimed_once() {
        let claim = || Spi::get_one::<bool>("SELECT inbox_claim('billing', 'evt-1')").unwrap();
        assert_eq!([claim(), claim()], [Some(true), Some(false)]);
    }

    /// Postgres reports it at its next check, even if the lock has arrived meanwhile.
    #[pg_test]
    fn a_lock_timeout_that_is_reported_late_does_not_fail_the_statement() {
        let ends_with_timeout = || {
            // SAFETY: starts the timer of a lock that arrives when it ends, and waits for its signal.
            unsafe {
                enable_timeout_after(LOCK_TIMEOUT, 1);
                while (&raw const pg_sys::InterruptPending).read_volatile() == 0 {}
            }
            Some(())
        };
        let result = with_lock_timeout(Duration::from_millis(1), ends_with_timeout);
        check_for_interrupts!();
        assert_eq!(result, None);
    }
}
