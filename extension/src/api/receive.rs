//! `inbox_receive`. It bypasses `#[pg_extern]`, so that a call can be passed on to SQL without decoding its payload.

use std::ptr;

use pgrx::fcinfo::pg_getarg;
use pgrx::prelude::*;

use super::forward::{CONVENTION, call_sql};
use super::{simple_key, valid_key, waits};
use crate::base::spi::{Db, value};
use crate::base::{Fast, Script, require};
use crate::ordering::declared::Declaration;
use crate::ordering::{Inbox, Message};
use crate::statistics::{self, Counter, Kind};

/// A message is claimed, and its handler must run.
pub struct Admitted {
    /// With arrival ordering, it needs none.
    pub instance: Option<i64>,
    /// Whether the instance has a READY message.
    released: bool,
}

/// `inbox_receive(message_type, idempotence_id, context_id, payload, message_key, headers, position, wait)`
#[unsafe(no_mangle)]
#[pg_guard]
extern "C-unwind" fn inbox_receive_6_wrapper(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: Postgres passes a valid call of this function.
    unsafe { receive(Script::V6, call) }
}

#[unsafe(no_mangle)]
extern "C" fn pg_finfo_inbox_receive_6_wrapper() -> &'static pg_sys::Pg_finfo_record {
    &CONVENTION
}

/// # Safety
/// The call is a valid one of `inbox_receive`.
pub unsafe fn receive(script: Script, call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: see above. The result is built after the connection to SPI has ended, which frees its memory.
    unsafe {
        let texts = [0, 1, 2].map(|argument| pg_getarg::<&str>(call, argument));
        let (position, wait) = (pg_getarg::<i64>(call, 6), pg_getarg::<bool>(call, 7));
        let admitted = require(wait == Some(true)).and_then(|()| {
            let db = Db::of(script, call);
            in_order(&db, texts, position).inspect_err(|_| waits::begin_for_receive(&db, texts))
        });
        match admitted {
            Ok(admitted) => result_row(call, &admitted),
            Err(_) => call_sql(c"_inbox_receive", call),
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
    let message = Message {
        message_type,
        id,
        context,
        position,
        may_be_plain: false,
    };
    let inbox = Inbox::open(db)?;
    let instance = inbox.receive(&*Declaration::of(db, message_type)?, &message)?;
    statistics::count(Kind::Sequence, message_type, Counter::ReceivedProcess, 1);
    let released = instance.is_some_and(|it| inbox.records.has_any(it, Some("READY")));
    Ok(Admitted { instance, released })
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
