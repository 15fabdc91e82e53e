//! Makes the COMMIT of a duplicate wait for the synchronous standby. Postgres only waits if a
//! transaction has an id and has written WAL, and a duplicate writes nothing. Its message could
//! then be acknowledged before the standby has the original, and be lost in a failover.
//! `sql/base/standby.sql` does the same in SQL.

use pgrx::pg_sys;

/// Makes COMMIT wait for the synchronous standby, if the server has one.
pub fn await_standby() {
    if !has_synchronous_standby() {
        return;
    }
    let mut content = [0u8];
    // SAFETY: a primary may write WAL in a transaction. `content` lives until the record is inserted, and replay
    // ignores a record of this kind.
    unsafe {
        pg_sys::GetTopTransactionId();
        if pg_sys::XactLastRecEnd == 0 {
            pg_sys::XLogBeginInsert();
            pg_sys::XLogRegisterData(content.as_mut_ptr().cast(), 1);
            pg_sys::XLogInsert(pg_sys::RmgrIds::RM_XLOG_ID as u8, pg_sys::XLOG_NOOP as u8);
        }
    }
}

/// False on a standby, which often inherits `synchronous_standby_names` from its primary, but cannot write WAL.
fn has_synchronous_standby() -> bool {
    // SAFETY: reads the state of this backend. The setting is null or NUL-terminated.
    unsafe {
        let names = pg_sys::SyncRepStandbyNames;
        !names.is_null() && *names != 0 && !pg_sys::RecoveryInProgress()
    }
}
