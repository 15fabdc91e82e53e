//! Claims in compiled code.
//!
//! The rules are in `sql/claims/store.sql`. At READ COMMITTED, these functions take the same steps with
//! fewer statements: they look keys up in the indexes directly, and call SQL only if there is
//! something to do. In all other cases, and for arguments that are not valid, the SQL functions do
//! everything.

use std::collections::HashSet;
use std::time::Duration;

use pgrx::fcinfo::pg_getarg_datum;
use pgrx::pg_sys::BuiltinOid::{INT8OID, TEXTARRAYOID, TEXTOID};
use pgrx::prelude::*;

use crate::counters::NAME_BYTES;
use crate::lookups::{Stored, sequenced_claims};
use crate::nowait::with_lock_timeout;
use crate::probe::{Index, Key};
use crate::ring::Ring;
use crate::spi::{Db, Statement, keeps_snapshot, value};
use crate::statistics::{self, Counter, Kind, Wait};

/// The longest message id, in bytes. `_inbox_check_key()` has the same limit.
const ID_BYTES: usize = 1024;

/// The most messages in a batch. `_inbox_claim_batch()` has the same limit.
const BATCH: usize = 1_000_000;

static CLAIM_PLAIN: Statement =
    Statement::new("SELECT {s}_inbox_claim_plain($1, $2)", &[TEXTOID, TEXTOID]);
static CLAIM_SEQUENCED: Statement = Statement::new(
    "SELECT {s}_inbox_claim_sequenced($1, $2, $3)",
    &[TEXTOID, TEXTOID, INT8OID],
);
static CLAIM_BATCH: Statement = Statement::new(
    "SELECT {s}_inbox_claim_batch($1, $2)",
    &[TEXTOID, TEXTARRAYOID],
);
static RESOLVE_FAILURE: Statement = Statement::new(
    "SELECT {s}_inbox_resolve_failure($1, $2, $3)",
    &[TEXTOID, TEXTOID, INT8OID],
);
static INSERT_SEQUENCED: Statement = Statement::new(
    "INSERT INTO {s}sequential_inbox_idempotence (message_type, idempotence_id, sequence_instance_id) \
     VALUES ($1, $2, $3) ON CONFLICT DO NOTHING",
    &[TEXTOID, TEXTOID, INT8OID],
);

/// Returns the key if compiled code may claim it: SQL raises the errors, and knows what to do with
/// an older snapshot.
pub fn simple_key<'a>(name: Option<&'a str>, id: Option<&'a str>) -> Option<(&'a str, &'a str)> {
    let (name, id) = (name?, id?);
    let is_valid = (1..=NAME_BYTES).contains(&name.len()) && (1..=ID_BYTES).contains(&id.len());
    (is_valid && !keeps_snapshot()).then_some((name, id))
}

/// Deletes earlier failures of messages that were just claimed.
pub fn resolve_failures<'a>(
    db: &Db,
    name: &str,
    ids: impl IntoIterator<Item = &'a str>,
    instance: Option<i64>,
) {
    let stored = Stored::open(db);
    for id in ids {
        if stored.contains(name, id) {
            db.execute(&RESOLVE_FAILURE, &[value(name), value(id), value(instance)]);
        }
    }
}

fn claim_plain(db: &Db, consumer: Option<&str>, message_id: Option<&str>) -> bool {
    let Some((consumer, message_id)) = simple_key(consumer, message_id) else {
        let claimed = db.execute(&CLAIM_PLAIN, &[value(consumer), value(message_id)]);
        return claimed.get(0, 0) == Some(true);
    };
    let ring = Ring::enter(db);
    if ring.is_sealed(consumer, message_id) {
        return false;
    }
    let is_claimed = ring.insert_new(consumer, &[message_id], || true) == 1 || {
        let _wait = Wait::begin_if(Kind::Consumer, consumer, || {
            ring.is_in_flight(consumer, message_id)
        });
        ring.insert(consumer, message_id)
    };
    if is_claimed {
        resolve_failures(db, consumer, [message_id], None);
    }
    is_claimed
}

fn claim_sequenced(
    db: &Db,
    message_type: Option<&str>,
    idempotence_id: Option<&str>,
    instance: Option<i64>,
) -> bool {
    let exists = |id| {
        let instances = Index::open(db, c"sequence_instance", c"sequence_instance_pkey");
        instances.contains([Key::Bigint(id)])
    };
    let values = [value(message_type), value(idempotence_id), value(instance)];
    let key = simple_key(message_type, idempotence_id).filter(|_| instance.is_some_and(exists));
    let Some((message_type, idempotence_id)) = key else {
        return db.execute(&CLAIM_SEQUENCED, &values).get(0, 0) == Some(true);
    };
    let _wait = Wait::begin_if(Kind::Sequence, message_type, || {
        sequenced_claims(db).is_in_flight([Key::Text(message_type), Key::Text(idempotence_id)])
    });
    let is_claimed = db.execute(&INSERT_SEQUENCED, &values).len() == 1;
    if is_claimed {
        resolve_failures(db, message_type, [idempotence_id], instance);
    }
    is_claimed
}

/// Claims without waiting for another transaction, and returns the answer of `inbox_try_claim`.
fn try_claim(
    db: &Db,
    kind: Kind,
    name: Option<&str>,
    is_in_flight: impl FnOnce() -> bool,
    claim: impl FnOnce() -> bool,
) -> &'static str {
    db.use_spi();
    // Another transaction can still claim the message after the check. A lock timeout of 1 ms is
    // the shortest.
    let is_claimed = with_lock_timeout(Duration::from_millis(1), || (!is_in_flight()).then(claim));
    let (counter, answer) = match is_claimed {
        Some(true) => (Counter::Claimed, "claimed"),
        Some(false) => (Counter::Duplicate, "duplicate"),
        None => (Counter::InFlight, "in_flight"),
    };
    statistics::count(kind, name.unwrap_or_default(), counter, 1);
    answer
}

fn count_claim(kind: Kind, name: Option<&str>, is_claimed: bool) -> bool {
    let counter = if is_claimed {
        Counter::Claimed
    } else {
        Counter::Duplicate
    };
    statistics::count(kind, name.unwrap_or_default(), counter, 1);
    is_claimed
}

/// `inbox_claim(consumer, message_id)`
#[pg_extern(sql = false)]
fn inbox_claim_plain_4(
    consumer: Option<&str>,
    message_id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> bool {
    let is_claimed = claim_plain(&Db::connect(call), consumer, message_id);
    count_claim(Kind::Consumer, consumer, is_claimed)
}

/// `inbox_claim(message_type, idempotence_id, sequence_instance_id)`
#[pg_extern(sql = false)]
fn inbox_claim_sequenced_3(
    message_type: Option<&str>,
    idempotence_id: Option<&str>,
    instance: Option<i64>,
    call: pg_sys::FunctionCallInfo,
) -> bool {
    let is_claimed = claim_sequenced(&Db::connect(call), message_type, idempotence_id, instance);
    count_claim(Kind::Sequence, message_type, is_claimed)
}

/// `inbox_try_claim(consumer, message_id)`
#[pg_extern(sql = false)]
fn inbox_try_claim_plain_4(
    consumer: Option<&str>,
    message_id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> &'static str {
    let db = Db::connect(call);
    let is_in_flight = || match (consumer, message_id) {
        (Some(consumer), Some(message_id)) => Ring::enter(&db).is_in_flight(consumer, message_id),
        _ => false,
    };
    try_claim(&db, Kind::Consumer, consumer, is_in_flight, || {
        claim_plain(&db, consumer, message_id)
    })
}

/// `inbox_try_claim(message_type, idempotence_id, sequence_instance_id)`
#[pg_extern(sql = false)]
fn inbox_try_claim_sequenced_3(
    message_type: Option<&str>,
    idempotence_id: Option<&str>,
    instance: Option<i64>,
    call: pg_sys::FunctionCallInfo,
) -> &'static str {
    let db = Db::connect(call);
    let is_in_flight = || match (message_type, idempotence_id) {
        (Some(message_type), Some(id)) => {
            sequenced_claims(&db).is_in_flight([Key::Text(message_type), Key::Text(id)])
        }
        _ => false,
    };
    try_claim(&db, Kind::Sequence, message_type, is_in_flight, || {
        claim_sequenced(&db, message_type, idempotence_id, instance)
    })
}

/// Claims many messages for a plain consumer, and returns one value for each id. A repeated id is
/// claimed once.
fn claim_batch(db: &Db, consumer: &str, message_ids: &[&str]) -> Vec<bool> {
    let ring = Ring::enter(db);
    // Two batches cannot deadlock, because both take the messages in the same order.
    let mut unknown = message_ids.to_vec();
    unknown.sort_unstable();
    unknown.dedup();
    unknown.retain(|id| !ring.is_sealed(consumer, id));
    let (new, others) = unknown.split_at(ring.insert_new(consumer, &unknown, || true));
    let mut claimed: HashSet<String> = new.iter().map(|id| (*id).to_owned()).collect();
    if !others.is_empty() {
        let _wait = Wait::begin(Kind::Consumer, consumer, || {
            let in_flight = others.iter().filter(|id| ring.is_in_flight(consumer, id));
            in_flight.count()
        });
        let inserted = ring.insert_many(consumer, others);
        claimed.extend((0..inserted.len()).filter_map(|row| inserted.get::<String>(row, 0)));
    }
    resolve_failures(db, consumer, claimed.iter().map(String::as_str), None);
    statistics::count(Kind::Consumer, consumer, Counter::Claimed, claimed.len());
    statistics::count(
        Kind::Consumer,
        consumer,
        Counter::Duplicate,
        message_ids.len() - claimed.len(),
    );
    message_ids.iter().map(|id| claimed.remove(*id)).collect()
}

/// `inbox_claim_batch(consumer, message_ids)`
#[pg_extern(sql = false)]
fn inbox_claim_batch_4(
    consumer: Option<&str>,
    message_ids: Option<Array<&str>>,
    call: pg_sys::FunctionCallInfo,
) -> Vec<bool> {
    let db = Db::connect(call);
    let simple_ids = message_ids
        .as_ref()
        .filter(|ids| (1..=BATCH).contains(&ids.len()))
        .and_then(|ids| {
            let simple_id = |id| simple_key(consumer, id).map(|(_, id)| id);
            ids.iter().map(simple_id).collect::<Option<Vec<_>>>()
        });
    match (consumer, simple_ids) {
        (Some(consumer), Some(ids)) => claim_batch(&db, consumer, &ids),
        _ => {
            // SAFETY: the function has two arguments.
            let message_ids = unsafe { pg_getarg_datum(call, 1) };
            let claimed = db.execute(&CLAIM_BATCH, &[value(consumer), message_ids]);
            claimed.get(0, 0).unwrap_or_default()
        }
    }
}

// The names that the script of 0.3.0 calls.

#[pg_extern(sql = false)]
fn inbox_claim_plain_3(
    consumer: Option<&str>,
    message_id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> bool {
    inbox_claim_plain_4(consumer, message_id, call)
}

#[pg_extern(sql = false)]
fn inbox_try_claim_plain_3(
    consumer: Option<&str>,
    message_id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> &'static str {
    inbox_try_claim_plain_4(consumer, message_id, call)
}

#[pg_extern(sql = false)]
fn inbox_claim_batch_3(
    consumer: Option<&str>,
    message_ids: Option<Array<&str>>,
    call: pg_sys::FunctionCallInfo,
) -> Vec<bool> {
    inbox_claim_batch_4(consumer, message_ids, call)
}
