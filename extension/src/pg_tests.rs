//! What `cargo pgrx test` runs: it installs the extension in pgrx's own way. All other tests are in the folder `tests`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[pgrx::pg_schema]
mod tests {
    use std::time::Duration;

    use pgrx::prelude::*;

    use crate::base::call::Call;
    use crate::base::insert::Inserter;
    use crate::base::nowait::with_lock_timeout;
    use crate::base::probe::{Key, Table};
    use crate::base::spi::{Db, Statement};
    use crate::base::tables::{BY_KEY, RING, RING_CLAIMS};
    use crate::base::value::value;

    unsafe extern "C-unwind" {
        fn enable_timeout_after(timeout: i32, milliseconds: i32);
    }
    const LOCK_TIMEOUT: i32 = 2;

    #[pg_test]
    fn a_message_is_claimed_once() {
        let claim = || Spi::get_one::<bool>("SELECT inbox_claim('billing', 'evt-1')").unwrap();
        assert_eq!([claim(), claim()], [Some(true), Some(false)]);
    }

    /// Postgres reports a lock timeout at its next interrupt check, even if the lock has been granted meanwhile.
    #[pg_test]
    fn a_lock_timeout_that_is_reported_late_does_not_fail_the_statement() {
        let ends_with_timeout = || {
            // SAFETY: starts the lock timer and waits for its signal, as if a lock were granted just as the timer
            // fires.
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

    /// Returns the database as a function of the extension gets it.
    fn db() -> Db {
        let function = Spi::get_one("SELECT 'inbox_done'::regproc::oid").unwrap();
        let mut function = pg_sys::FmgrInfo {
            fn_oid: function.unwrap(),
            ..Default::default()
        };
        let mut call = pg_sys::FunctionCallInfoBaseData {
            flinfo: &mut function,
            ..Default::default()
        };
        // SAFETY: the call has its function, and is not used after this.
        Db::of(unsafe { Call::new(&mut call) })
    }

    static ECHO: Statement = Statement::new("SELECT $1", &[pg_sys::BuiltinOid::INT8OID]);

    #[pg_test(error = "sequential_inbox has used the wrong types for SELECT $1")]
    fn a_statement_needs_all_its_values() {
        db().execute(&ECHO, &[]);
    }

    #[pg_test(error = "sequential_inbox has used the wrong types for the result of a statement")]
    fn a_result_is_only_read_with_its_type() {
        db().execute(&ECHO, &[value(1_i64)]).get::<String>(0, 0);
    }

    #[pg_test(error = "sequential_inbox has used the wrong types for generation")]
    fn a_column_is_only_read_with_its_type() {
        let ring = Table::open(&db(), &RING).ok().unwrap();
        ring.read_last(|row| row.get::<String>(c"generation"));
    }

    #[pg_test(error = "sequential_inbox has used the wrong types for inbox_claim_0")]
    fn a_key_has_the_types_of_its_index() {
        let claims = Table::open(&db(), &RING_CLAIMS[0]).ok().unwrap();
        claims.is_in_flight(BY_KEY, [Key::Bigint(1)]);
    }

    #[pg_test(error = "sequential_inbox has used the wrong types for inbox_claim_0")]
    fn a_new_row_needs_all_its_values() {
        let claims = Inserter::open(&db(), &RING_CLAIMS[0]).ok().unwrap();
        claims.insert(["billing", "m"], &[], || true);
    }
}
