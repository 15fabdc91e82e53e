//! `inbox_receive`. It bypasses `#[pg_extern]`, so that a call can be passed on to SQL without decoding its payload.

use std::ptr;

use pgrx::fcinfo::pg_getarg;
use pgrx::pg_sys::BuiltinOid::{BOOLOID, BYTEAOID, INT8OID, JSONBOID, TEXTOID};
use pgrx::prelude::*;

use super::{simple_key, valid_key};
use crate::base::spi::{Db, value};
use crate::base::{Fast, Script, UseSql, require};
use crate::ordering::{self, Admitted, Message};
use crate::statistics::{self, Counter, Kind};

/// The number of arguments of `inbox_receive`.
const ARGUMENTS: usize = 8;

/// Tells Postgres how to call a function.
pub static CONVENTION: pg_sys::Pg_finfo_record = pg_sys::Pg_finfo_record { api_version: 1 };

/// `inbox_receive(message_type, idempotence_id, context_id, payload, message_key, headers, position, wait)`
#[unsafe(no_mangle)]
#[pg_guard]
extern "C-unwind" fn inbox_receive_5_wrapper(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: Postgres passes a valid call of this function.
    unsafe { receive(Script::V5, call) }
}

#[unsafe(no_mangle)]
extern "C" fn pg_finfo_inbox_receive_5_wrapper() -> &'static pg_sys::Pg_finfo_record {
    &CONVENTION
}

/// # Safety
/// The call is a valid one of `inbox_receive`.
pub unsafe fn receive(script: Script, call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: see above. The result is built after the connection to SPI has ended, which frees its memory.
    unsafe {
        let texts = [0, 1, 2].map(|argument| pg_getarg::<&str>(call, argument));
        let (position, wait) = (pg_getarg::<i64>(call, 6), pg_getarg::<bool>(call, 7));
        match require(wait == Some(true))
            .and_then(|()| in_order(&Db::of(script, call), texts, position))
        {
            Ok(admitted) => result_row(call, &admitted),
            Err(UseSql) => call_sql(call),
        }
    }
}

/// Receives a message if it arrives in order.
pub fn in_order(
    db: &Db,
    [message_type, id, context]: [Option<&str>; 3],
    position: Option<i64>,
) -> Fast<Admitted> {
    let (_, context) = valid_key(message_type, context)?;
    let (message_type, id) = simple_key(message_type, id)?;
    let admitted = ordering::receive(
        db,
        &Message {
            message_type,
            id,
            context,
            position,
        },
    )?;
    statistics::count(Kind::Sequence, message_type, Counter::ReceivedProcess, 1);
    Ok(admitted)
}

/// # Safety
/// The call is a valid one of `inbox_receive`.
unsafe fn result_row(call: pg_sys::FunctionCallInfo, admitted: &Admitted) -> pg_sys::Datum {
    let values = [
        value("process"),
        None,
        value(admitted.instance),
        None,
        value(admitted.released),
    ];
    let mut datums = values.map(|value| value.unwrap_or(pg_sys::Datum::null()));
    let mut nulls = values.map(|value| value.is_none());
    // SAFETY: the result has these columns.
    unsafe {
        // In a FROM clause, Postgres has already looked the columns up.
        let caller = (*call).resultinfo.cast::<pg_sys::ReturnSetInfo>();
        let is_table = !caller.is_null() && (*caller).type_ == pg_sys::NodeTag::T_ReturnSetInfo;
        let mut columns = if is_table {
            (*caller).expectedDesc
        } else {
            ptr::null_mut()
        };
        if columns.is_null() {
            pg_sys::get_call_result_type(call, ptr::null_mut(), &mut columns);
        }
        let columns = pg_sys::BlessTupleDesc(columns);
        let row = pg_sys::heap_form_tuple(columns, datums.as_mut_ptr(), nulls.as_mut_ptr());
        pg_sys::HeapTupleHeaderGetDatum((*row).t_data)
    }
}

/// Calls `_inbox_receive` with the arguments of this call. Looks it up once for each statement.
///
/// # Safety
/// The call is valid, and has the arguments of `inbox_receive`.
unsafe fn call_sql(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: the memory context of the function lives as long as the statement. The call has room for the arguments.
    unsafe {
        let outer = (*call).flinfo;
        if (*outer).fn_extra.is_null() {
            let types = [
                TEXTOID, TEXTOID, TEXTOID, BYTEAOID, BYTEAOID, JSONBOID, INT8OID, BOOLOID,
            ];
            let types = types.map(pg_sys::Oid::from);
            let function = pg_sys::GetSysCacheOid(
                pg_sys::SysCacheIdentifier::PROCNAMEARGSNSP as i32,
                pg_sys::Anum_pg_proc_oid as pg_sys::AttrNumber,
                c"_inbox_receive".as_ptr().into(),
                pg_sys::buildoidvector(types.as_ptr(), ARGUMENTS as i32).into(),
                pg_sys::get_func_namespace((*outer).fn_oid).into(),
                pg_sys::Datum::null(),
            );
            let inner =
                pg_sys::MemoryContextAllocZero((*outer).fn_mcxt, size_of::<pg_sys::FmgrInfo>());
            pg_sys::fmgr_info_cxt(function, inner.cast(), (*outer).fn_mcxt);
            (*outer).fn_extra = inner;
        }
        let size = size_of::<pg_sys::FunctionCallInfoBaseData>()
            + ARGUMENTS * size_of::<pg_sys::NullableDatum>();
        let inner: pg_sys::FunctionCallInfo = pg_sys::palloc0(size).cast();
        (*inner).flinfo = (*outer).fn_extra.cast();
        (*inner).fncollation = (*call).fncollation;
        (*inner).nargs = ARGUMENTS as i16;
        let arguments = (*inner).args.as_mut_ptr();
        ptr::copy_nonoverlapping((*call).args.as_ptr(), arguments, ARGUMENTS);
        match (*(*inner).flinfo).fn_addr {
            Some(function) => {
                let result = function(inner);
                (*call).isnull = (*inner).isnull;
                result
            }
            None => unreachable!("fmgr_info_cxt raises an error for an unknown function"),
        }
    }
}
