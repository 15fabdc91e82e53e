//! The symbols that only released scripts call, between the installation of this library and ALTER EXTENSION ... UPDATE.

use pgrx::PgSqlErrorCode;
use pgrx::prelude::*;

use super::claims::{For, claim, claim_batch, try_claim};
use super::forward::CONVENTION;
use super::receive::{in_order, receive};
use crate::base::Script;
use crate::base::spi::{Db, raise};
use crate::ordering::instances::Instances;
use crate::statistics::inbox_count_6;

#[unsafe(no_mangle)]
#[pg_guard]
extern "C-unwind" fn inbox_receive_5_wrapper(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: Postgres passes a valid call of `inbox_receive`.
    unsafe { receive(Script::V5, call) }
}

#[unsafe(no_mangle)]
extern "C" fn pg_finfo_inbox_receive_5_wrapper() -> &'static pg_sys::Pg_finfo_record {
    &CONVENTION
}

/// `_inbox_count_many(kind, name, event, n)`
#[pg_extern(sql = false)]
fn inbox_count_many_5(kind: &str, name: &str, event: &str, number: i64) {
    inbox_count_6(kind, name, event, number);
}

#[pg_extern(sql = false)]
fn inbox_claim_plain_4(
    consumer: Option<&str>,
    id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> bool {
    claim(&Db::of(Script::V4, call), For::Consumer, consumer, id)
}

#[pg_extern(sql = false)]
fn inbox_try_claim_plain_4(
    consumer: Option<&str>,
    id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> &'static str {
    try_claim(&Db::of(Script::V4, call), For::Consumer, consumer, id)
}

#[pg_extern(sql = false)]
fn inbox_claim_batch_4(
    consumer: Option<&str>,
    ids: Option<Array<&str>>,
    call: pg_sys::FunctionCallInfo,
) -> Vec<bool> {
    claim_batch(Script::V4, consumer, ids, call)
}

#[unsafe(no_mangle)]
#[pg_guard]
extern "C-unwind" fn inbox_receive_4_wrapper(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: Postgres passes a valid call of `inbox_receive`.
    unsafe { receive(Script::V4, call) }
}

#[unsafe(no_mangle)]
extern "C" fn pg_finfo_inbox_receive_4_wrapper() -> &'static pg_sys::Pg_finfo_record {
    &CONVENTION
}

#[pg_extern(sql = false)]
fn inbox_claim_plain_3(
    consumer: Option<&str>,
    id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> bool {
    claim(&Db::of(Script::V3, call), For::Consumer, consumer, id)
}

#[pg_extern(sql = false)]
fn inbox_claim_sequenced_3(
    message_type: Option<&str>,
    id: Option<&str>,
    instance: Option<i64>,
    call: pg_sys::FunctionCallInfo,
) -> bool {
    claim(
        &Db::of(Script::V3, call),
        For::Instance(instance),
        message_type,
        id,
    )
}

#[pg_extern(sql = false)]
fn inbox_try_claim_plain_3(
    consumer: Option<&str>,
    id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> &'static str {
    try_claim(&Db::of(Script::V3, call), For::Consumer, consumer, id)
}

#[pg_extern(sql = false)]
fn inbox_try_claim_sequenced_3(
    message_type: Option<&str>,
    id: Option<&str>,
    instance: Option<i64>,
    call: pg_sys::FunctionCallInfo,
) -> &'static str {
    try_claim(
        &Db::of(Script::V3, call),
        For::Instance(instance),
        message_type,
        id,
    )
}

#[pg_extern(sql = false)]
fn inbox_claim_batch_3(
    consumer: Option<&str>,
    ids: Option<Array<&str>>,
    call: pg_sys::FunctionCallInfo,
) -> Vec<bool> {
    claim_batch(Script::V3, consumer, ids, call)
}

/// `_inbox_count(kind, name, event)`
#[pg_extern(sql = false)]
fn inbox_count_3(kind: &str, name: &str, event: &str) -> String {
    inbox_count_6(kind, name, event, 1)
}

/// `_inbox_receive_in_order(type, key, context, place)`. Its caller relies on the lock, even if this returns NULL.
#[pg_extern(sql = false)]
fn inbox_receive_in_order_3(
    message_type: Option<&str>,
    id: Option<&str>,
    context: Option<&str>,
    position: Option<i64>,
    call: pg_sys::FunctionCallInfo,
) -> Option<i64> {
    let db = Db::of(Script::V3, call);
    Instances::lock_declarations(&db).ok()?;
    in_order(&db, [message_type, id, context], position)
        .ok()?
        .instance
}

/// The rules of 0.1.0 and 0.2.0 are in SQL now. A call raises an error, and the broker redelivers the message.
macro_rules! outdated {
    ($($name:ident)*) => {
        $(
            #[pg_extern(sql = false)]
            fn $name() {
                raise(
                    PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                    "the extension sequential_inbox is older than its library",
                    concat!("The library is version ", env!("CARGO_PKG_VERSION"), "."),
                    "Run ALTER EXTENSION sequential_inbox UPDATE in this database.",
                )
            }
        )*
    };
}

outdated! {
    inbox_annotate inbox_claim_batch inbox_claim_plain inbox_claim_sequenced inbox_claim_uuid inbox_close
    inbox_declare_sequence inbox_drop_sequence inbox_fail inbox_fail_message inbox_force inbox_force_all inbox_grant
    inbox_housekeeping inbox_lookup inbox_next inbox_receive inbox_release inbox_retry inbox_sequence inbox_skip
    inbox_skip_gap inbox_status inbox_try_claim_plain inbox_try_claim_sequenced inbox_try_claim_uuid
}
