//! Fast lookups that the SQL functions call. They read the indexes directly. If a DBA has altered a
//! table so that this is not possible, they fall back to a statement, or leave the answer to their
//! SQL caller.

use pgrx::pg_sys::BuiltinOid::{INT8OID, TEXTOID};
use pgrx::prelude::*;

use crate::base::Fast;
use crate::base::call::Call;
use crate::base::spi::{Db, Statement, keeps_snapshot};
use crate::base::value::value;
use crate::claims::store::{Sequenced, find_in_ring, processed_types};
use crate::ordering::conditions::may_be_complete;
use crate::ordering::declared::{Ordering, Sequence};
use crate::ordering::records::Records;

static FIND_BY_KEY: Statement = Statement::new(
    "SELECT FROM {s}sequenced_message m \
     WHERE m.message_type OPERATOR(pg_catalog.=) $1 AND m.idempotence_id OPERATOR(pg_catalog.=) $2 LIMIT 1",
    &[TEXTOID, TEXTOID],
);
static FIND_BY_INSTANCE: Statement = Statement::new(
    "SELECT FROM {s}sequenced_message m \
     WHERE m.sequence_instance_id OPERATOR(pg_catalog.=) $1 AND ($2 IS NULL OR m.state OPERATOR(pg_catalog.=) $2) LIMIT 1",
    &[INT8OID, TEXTOID],
);

/// `_inbox_is_stored(type, key)`
#[pg_extern(sql = false)]
fn inbox_is_stored_3(name: &str, id: &str, call: Call<'_>) -> bool {
    let db = Db::of(call);
    match Records::open(&db) {
        Ok(records) => records.contains(name, id),
        Err(_) => db.execute(&FIND_BY_KEY, &[value(name), value(id)]).len() == 1,
    }
}

/// `_inbox_stores(instance, message_state)`
#[pg_extern(sql = false)]
fn inbox_stores_3(instance: Option<i64>, state: Option<&str>, call: Call<'_>) -> bool {
    let db = Db::of(call);
    instance.is_some_and(|instance| match Records::open(&db) {
        Ok(records) => records.has_any(instance, state),
        Err(_) => {
            db.execute(&FIND_BY_INSTANCE, &[value(instance), value(state)])
                .len()
                == 1
        }
    })
}

/// `_inbox_processed_types(instance, types)`
#[pg_extern(sql = false)]
fn inbox_processed_types_3(instance: i64, types: Array<&str>, call: Call<'_>) -> Vec<String> {
    processed_types(&Db::of(call), instance, types.iter().flatten())
}

/// `_inbox_may_be_complete(instance, sequence)`
#[pg_extern(sql = false)]
fn inbox_may_be_complete_3(instance: i64, sequence: &str, call: Call<'_>) -> bool {
    let db = Db::of(call);
    let look_up = || -> Fast<bool> {
        let sequence = Sequence::read(&db, sequence)?;
        Ok(sequence.ordering != Ordering::Conditions
            || may_be_complete(
                &Records::open(&db)?,
                &Sequenced::open(&db)?,
                &sequence,
                instance,
            ))
    };
    look_up().unwrap_or(true)
}

/// `_inbox_fast_find(ring_name, keys)`. `None` leaves the search to SQL, as always above READ COMMITTED.
#[pg_extern(sql = false)]
fn inbox_fast_find_5(name: &str, ids: Array<&str>, call: Call<'_>) -> Option<Vec<String>> {
    let ids: Option<Vec<_>> = ids.iter().collect();
    let ids = ids.filter(|_| !keeps_snapshot())?;
    find_in_ring(&Db::of(call), name, &ids).ok()
}
