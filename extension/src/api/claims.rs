//! `inbox_claim` and its variants. `sql/lower/claims.sql` has the same steps in SQL.

use std::time::Duration;

use pgrx::fcinfo::pg_getarg_datum;
use pgrx::pg_sys::BuiltinOid::{INT8OID, TEXTARRAYOID, TEXTOID};
use pgrx::prelude::*;

use super::{simple_key, valid_key};
use crate::base::nowait::with_lock_timeout;
use crate::base::spi::{Db, Statement, value};
use crate::base::{Fast, Script, UseSql, require};
use crate::claims::store::{self, Arbiter, Sequenced};
use crate::ordering::declared::{Ordering, Sequence, may_belong_elsewhere};
use crate::ordering::instances::sequence_of;
use crate::ordering::records::Records;
use crate::statistics::{self, Counter, Kind, Wait};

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

/// For whom a message is claimed.
#[derive(Clone, Copy)]
pub enum For {
    Consumer,
    Instance(Option<i64>),
}

fn fast_plain(db: &Db, consumer: &str, id: &str) -> Fast<bool> {
    let records = Records::open(db)?;
    let is_claimed = store::claim_plain(db, consumer, id)?;
    if is_claimed {
        records.resolve_failure(consumer, id, None);
    }
    Ok(is_claimed)
}

fn fast_sequenced(db: &Db, message_type: &str, id: &str, instance: i64) -> Fast<bool> {
    let name = sequence_of(db, instance)?;
    if db.script() >= Script::V5 {
        let sequence = Sequence::read(db, &name)?;
        require(sequence.ordering == Ordering::Conditions && !sequence.has_sql_rules)?;
        require(!may_belong_elsewhere(db, message_type, &name)?)?;
    }
    let (claims, records) = (Sequenced::open(db)?, Records::open(db)?);
    let is_claimed = claims.claim(message_type, id, instance, None);
    if is_claimed {
        records.resolve_failure(message_type, id, Some(instance));
    }
    Ok(is_claimed)
}

/// Returns one value for each id. A repeated id is claimed once.
fn fast_batch(db: &Db, consumer: Option<&str>, ids: Option<Array<&str>>) -> Fast<Vec<bool>> {
    let (consumer, ids) = consumer.zip(ids).ok_or(UseSql)?;
    require((1..=BATCH).contains(&ids.len()))?;
    let ids = ids.iter().map(|id| Ok(simple_key(Some(consumer), id)?.1));
    let ids = ids.collect::<Fast<Vec<_>>>()?;
    let records = Records::open(db)?;
    let mut claimed = store::claim_plain_batch(db, consumer, &ids)?;
    for id in &claimed {
        records.resolve_failure(consumer, id, None);
    }
    Ok(ids.iter().map(|id| claimed.remove(*id)).collect())
}

impl For {
    fn claim(self, db: &Db, name: Option<&str>, id: Option<&str>) -> bool {
        let key = simple_key(name, id);
        let in_sql =
            |statement, values: &[_]| db.execute(statement, values).get(0, 0) == Some(true);
        match self {
            Self::Consumer => key
                .and_then(|(consumer, id)| fast_plain(db, consumer, id))
                .unwrap_or_else(|_| in_sql(&CLAIM_PLAIN, &[value(name), value(id)])),
            Self::Instance(instance) => {
                let _wait = Wait::begin_if(Kind::Sequence, name.unwrap_or_default(), || {
                    self.is_in_flight(db, name, id)
                });
                key.and_then(|(name, id)| fast_sequenced(db, name, id, instance.ok_or(UseSql)?))
                    .unwrap_or_else(|_| {
                        in_sql(&CLAIM_SEQUENCED, &[value(name), value(id), value(instance)])
                    })
            }
        }
    }

    fn is_in_flight(self, db: &Db, name: Option<&str>, id: Option<&str>) -> bool {
        let look_up = |(name, id)| match self {
            Self::Consumer => Arbiter::of_plain_consumer(db).map(|it| it.is_in_flight(name, id)),
            Self::Instance(_) => {
                Arbiter::of_sequence(db, false).map(|it| it.is_in_flight(name, id))
            }
        };
        valid_key(name, id).and_then(look_up).unwrap_or(false)
    }

    fn count(self, name: Option<&str>, counter: Counter, number: usize) {
        let kind = match self {
            Self::Consumer => Kind::Consumer,
            Self::Instance(_) => Kind::Sequence,
        };
        statistics::count(kind, name.unwrap_or_default(), counter, number);
    }
}

pub fn claim(db: &Db, owner: For, name: Option<&str>, id: Option<&str>) -> bool {
    let is_claimed = owner.claim(db, name, id);
    owner.count(
        name,
        if is_claimed {
            Counter::Claimed
        } else {
            Counter::Duplicate
        },
        1,
    );
    is_claimed
}

/// Claims without waiting for another transaction.
pub fn try_claim(db: &Db, owner: For, name: Option<&str>, id: Option<&str>) -> &'static str {
    db.use_spi();
    // Another transaction can still claim the message after the check. A lock timeout of 1 ms is
    // the shortest.
    let is_claimed = with_lock_timeout(Duration::from_millis(1), || {
        (!owner.is_in_flight(db, name, id)).then(|| owner.claim(db, name, id))
    });
    let (counter, answer) = match is_claimed {
        Some(true) => (Counter::Claimed, "claimed"),
        Some(false) => (Counter::Duplicate, "duplicate"),
        None => (Counter::InFlight, "in_flight"),
    };
    owner.count(name, counter, 1);
    answer
}

pub fn claim_batch(
    script: Script,
    consumer: Option<&str>,
    ids: Option<Array<&str>>,
    call: pg_sys::FunctionCallInfo,
) -> Vec<bool> {
    let db = Db::of(script, call);
    let results = fast_batch(&db, consumer, ids).unwrap_or_else(|_| {
        // SAFETY: the function has two arguments.
        let ids = unsafe { pg_getarg_datum(call, 1) };
        db.execute(&CLAIM_BATCH, &[value(consumer), ids])
            .get(0, 0)
            .unwrap_or_default()
    });
    let claimed = results.iter().filter(|is_claimed| **is_claimed).count();
    For::Consumer.count(consumer, Counter::Claimed, claimed);
    For::Consumer.count(consumer, Counter::Duplicate, results.len() - claimed);
    results
}

/// `inbox_claim(consumer, message_id)`
#[pg_extern(sql = false)]
fn inbox_claim_plain_5(
    consumer: Option<&str>,
    id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> bool {
    claim(&Db::of(Script::V5, call), For::Consumer, consumer, id)
}

/// `inbox_claim(message_type, idempotence_id, sequence_instance_id)`
#[pg_extern(sql = false)]
fn inbox_claim_sequenced_5(
    message_type: Option<&str>,
    id: Option<&str>,
    instance: Option<i64>,
    call: pg_sys::FunctionCallInfo,
) -> bool {
    claim(
        &Db::of(Script::V5, call),
        For::Instance(instance),
        message_type,
        id,
    )
}

/// `inbox_try_claim(consumer, message_id)`
#[pg_extern(sql = false)]
fn inbox_try_claim_plain_5(
    consumer: Option<&str>,
    id: Option<&str>,
    call: pg_sys::FunctionCallInfo,
) -> &'static str {
    try_claim(&Db::of(Script::V5, call), For::Consumer, consumer, id)
}

/// `inbox_try_claim(message_type, idempotence_id, sequence_instance_id)`
#[pg_extern(sql = false)]
fn inbox_try_claim_sequenced_5(
    message_type: Option<&str>,
    id: Option<&str>,
    instance: Option<i64>,
    call: pg_sys::FunctionCallInfo,
) -> &'static str {
    try_claim(
        &Db::of(Script::V5, call),
        For::Instance(instance),
        message_type,
        id,
    )
}

/// `inbox_claim_batch(consumer, message_ids)`
#[pg_extern(sql = false)]
fn inbox_claim_batch_5(
    consumer: Option<&str>,
    ids: Option<Array<&str>>,
    call: pg_sys::FunctionCallInfo,
) -> Vec<bool> {
    claim_batch(Script::V5, consumer, ids, call)
}
