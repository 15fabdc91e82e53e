//! Passes a call on to the SQL function that has all its rules, without a statement and without decoding its arguments.

use std::ffi::CStr;
use std::ptr;

use pgrx::pg_sys;

use crate::statistics;

/// Tells Postgres how to call a function that bypasses `#[pg_extern]`.
pub static CONVENTION: pg_sys::Pg_finfo_record = pg_sys::Pg_finfo_record { api_version: 1 };

/// Calls the function of this name that has the same schema and arguments. Looks it up once for each statement.
///
/// # Safety
/// The call is valid, and both functions return the same type. An error skips the Rust frames, so the caller owns nothing that needs a drop.
pub unsafe fn call_sql(name: &CStr, call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: the memory context of the function lives as long as the statement. The call has room for the arguments.
    unsafe {
        let outer = (*call).flinfo;
        if (*outer).fn_extra.is_null() {
            let inner =
                pg_sys::MemoryContextAllocZero((*outer).fn_mcxt, size_of::<pg_sys::FmgrInfo>());
            pg_sys::fmgr_info_cxt(
                sibling((*outer).fn_oid, name),
                inner.cast(),
                (*outer).fn_mcxt,
            );
            (*outer).fn_extra = inner;
        }
        let arguments = (*call).nargs as usize;
        let size = size_of::<pg_sys::FunctionCallInfoBaseData>()
            + arguments * size_of::<pg_sys::NullableDatum>();
        let inner: pg_sys::FunctionCallInfo = pg_sys::palloc0(size).cast();
        (*inner).flinfo = (*outer).fn_extra.cast();
        (*inner).fncollation = (*call).fncollation;
        (*inner).nargs = (*call).nargs;
        ptr::copy_nonoverlapping((*call).args.as_ptr(), (*inner).args.as_mut_ptr(), arguments);
        let Some(function) = (*(*inner).flinfo).fn_addr else {
            unreachable!("fmgr_info_cxt raises an error for an unknown function")
        };
        let mut usage = pg_sys::PgStat_FunctionCallUsage::default();
        pg_sys::pgstat_init_function_usage(inner, &mut usage);
        let result = function(inner);
        pg_sys::pgstat_end_function_usage(&mut usage, true);
        (*call).isnull = (*inner).isnull;
        statistics::end_waits();
        result
    }
}

/// Returns the function of this name that has the schema and the arguments of another one, or an invalid oid.
fn sibling(function: pg_sys::Oid, name: &CStr) -> pg_sys::Oid {
    let (mut types, mut count) = (ptr::null_mut(), 0);
    // SAFETY: looks into the system cache. `types` gets `count` elements.
    unsafe {
        pg_sys::get_func_signature(function, &mut types, &mut count);
        pg_sys::GetSysCacheOid(
            pg_sys::SysCacheIdentifier::PROCNAMEARGSNSP as i32,
            pg_sys::Anum_pg_proc_oid as pg_sys::AttrNumber,
            name.as_ptr().into(),
            pg_sys::buildoidvector(types, count).into(),
            pg_sys::get_func_namespace(function).into(),
            pg_sys::Datum::null(),
        )
    }
}
