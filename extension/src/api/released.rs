//! The symbols that only the SQL scripts of older releases call. A database still uses such a
//! script after this library was installed, until somebody runs ALTER EXTENSION ... UPDATE.
//!
//! These functions have no fast path. They call the SQL of the old script, which has all the rules
//! of its version.

use pgrx::PgSqlErrorCode;
use pgrx::prelude::*;

use super::claims::{ClaimOwner, claim_batch_in_sql, counted_batch};
use super::forward::forwarding_function;
use crate::base::call::Call;
use crate::base::report::raise;
use crate::base::spi::Db;
use crate::base::{Fast, UseSql};
use crate::claims::store::check_unique_keys;
use crate::ordering::instances::Instances;
use crate::statistics::inbox_count_6;

/// Opens the database after checking that the claim tables have their unique keys. The SQL of 0.3.0
/// and 0.4.0 does not check that, and without a key would claim every duplicate again.
fn checked(call: Call<'_>) -> Db {
    let db = Db::of(call);
    check_unique_keys(&db);
    db
}

fn claim(call: Call<'_>, owner: ClaimOwner, name: Option<&str>, id: Option<&str>) -> bool {
    owner.counted(name, owner.claim_in_sql(&checked(call), name, id))
}

fn try_claim(
    call: Call<'_>,
    owner: ClaimOwner,
    name: Option<&str>,
    id: Option<&str>,
) -> &'static str {
    let db = checked(call);
    owner.without_waiting(&db, name, || Some(owner.claim_in_sql(&db, name, id)))
}

fn in_sql(call: Call<'_>) -> Fast<pg_sys::Datum> {
    checked(call);
    Err(UseSql)
}

forwarding_function!("inbox_receive_4_wrapper", in_sql, c"_inbox_receive");
forwarding_function!("inbox_receive_5_wrapper", in_sql, c"_inbox_receive");
forwarding_function!("inbox_receive_6_wrapper", in_sql, c"_inbox_receive");
forwarding_function!("inbox_take_6_wrapper", in_sql, c"_inbox_take_message");

/// `_inbox_receive_in_order(type, key, context, place)`. Always returns NULL, so the SQL caller does the work. That
/// caller relies on this function to lock the declarations.
#[pg_extern(sql = false)]
fn inbox_receive_in_order_3(call: Call<'_>) -> Option<i64> {
    let _ = Instances::lock_declarations(&checked(call));
    None
}

/// 0.3.0 and 0.4.0 have their own symbols for the claims of plain consumers.
macro_rules! plain_claims {
    ($claim:ident, $try_claim:ident, $claim_batch:ident) => {
        #[pg_extern(sql = false)]
        fn $claim(consumer: Option<&str>, id: Option<&str>, call: Call<'_>) -> bool {
            claim(call, ClaimOwner::Consumer, consumer, id)
        }

        #[pg_extern(sql = false)]
        fn $try_claim(consumer: Option<&str>, id: Option<&str>, call: Call<'_>) -> &'static str {
            try_claim(call, ClaimOwner::Consumer, consumer, id)
        }

        #[pg_extern(sql = false)]
        fn $claim_batch<'a>(
            consumer: Option<&str>,
            ids: Option<Array<'a, &'a str>>,
            call: Call<'_>,
        ) -> Vec<bool> {
            counted_batch(consumer, claim_batch_in_sql(&checked(call), consumer, ids))
        }
    };
}

plain_claims!(
    inbox_claim_plain_3,
    inbox_try_claim_plain_3,
    inbox_claim_batch_3
);
plain_claims!(
    inbox_claim_plain_4,
    inbox_try_claim_plain_4,
    inbox_claim_batch_4
);

#[pg_extern(sql = false)]
fn inbox_claim_sequenced_3(
    message_type: Option<&str>,
    id: Option<&str>,
    instance: Option<i64>,
    call: Call<'_>,
) -> bool {
    claim(call, ClaimOwner::Instance(instance), message_type, id)
}

#[pg_extern(sql = false)]
fn inbox_try_claim_sequenced_3(
    message_type: Option<&str>,
    id: Option<&str>,
    instance: Option<i64>,
    call: Call<'_>,
) -> &'static str {
    try_claim(call, ClaimOwner::Instance(instance), message_type, id)
}

/// `_inbox_count(kind, name, event)`
#[pg_extern(sql = false)]
fn inbox_count_3(kind: &str, name: &str, event: &str) -> String {
    inbox_count_6(kind, name, event, 1)
}

/// `_inbox_count_many(kind, name, event, n)`
#[pg_extern(sql = false)]
fn inbox_count_many_5(kind: &str, name: &str, event: &str, number: i64) {
    inbox_count_6(kind, name, event, number);
}

/// Exports the symbols of 0.1.0 and 0.2.0, whose rules have since moved from the library to SQL. A call raises an
/// error, and the broker redelivers the message.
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
