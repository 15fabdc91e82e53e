//! Finding, creating and locking sequence instances. An instance is the row that holds the state of
//! one context in one sequence.

use pgrx::pg_sys;
use pgrx::pg_sys::BuiltinOid::{BOOLOID, INT8OID, INTERVALOID, TEXTOID};

use super::declared::Sequence;
use crate::base::probe::{Key, Row, Table};
use crate::base::spi::{Db, Statement};
use crate::base::tables::{BY_CONTEXT, BY_KEY, INSTANCES};
use crate::base::value::value;
use crate::base::{Fast, UseSql, require};

static CREATE_INSTANCE: Statement = Statement::new(
    "INSERT INTO {s}sequence_instance (name, context_id, retain_until, retained_for, next_position) \
     VALUES ($1, $2, CASE WHEN $5 THEN 'infinity' \
         ELSE pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) $3 END, $3, $4) \
     ON CONFLICT DO NOTHING \
     RETURNING id",
    &[TEXTOID, TEXTOID, INTERVALOID, INT8OID, BOOLOID],
);
/// IS TRUE keeps the planner from the index `sequence_instance_by_expiry`, in which it would read all open instances.
static LOCK_INSTANCE: Statement = Statement::new(
    "UPDATE {s}sequence_instance i SET next_position = i.next_position OPERATOR(pg_catalog.+) 1 \
     WHERE i.id OPERATOR(pg_catalog.=) $1 AND (i.state OPERATOR(pg_catalog.=) 'OPEN') IS TRUE \
         AND (i.next_position OPERATOR(pg_catalog.=) $2 OR i.next_position IS NULL AND $2 IS NULL) \
         AND i.processed_ahead OPERATOR(pg_catalog.=) '{}'",
    &[INT8OID, INT8OID],
);
static STEP_BACK: Statement = Statement::new(
    "UPDATE {s}sequence_instance i SET next_position = i.next_position OPERATOR(pg_catalog.-) 1 \
     WHERE i.id OPERATOR(pg_catalog.=) $1",
    &[INT8OID],
);
static RELEASE_SUCCESSORS: Statement =
    Statement::new("SELECT {s}_inbox_message_has_passed($1)", &[INT8OID]);

/// Returns the name of an instance's sequence.
pub fn sequence_of(db: &Db, instance: i64) -> Fast<String> {
    let instances = Table::open(db, &INSTANCES)?;
    instances
        .read(BY_KEY, [Key::Bigint(instance)], |row| row.get(c"name"))
        .ok_or(UseSql)
}

pub struct Instances<'a> {
    db: &'a Db,
    table: Table,
}

impl<'a> Instances<'a> {
    /// Opens the table with the lock that keeps all declarations as they are until the transaction ends.
    pub fn lock_declarations(db: &'a Db) -> Fast<Self> {
        // SAFETY: reads the state of this backend. A standby would refuse the lock with a misleading error.
        require(!unsafe { pg_sys::XactReadOnly })?;
        Table::lock(db, &INSTANCES, pg_sys::RowExclusiveLock).map(|table| Self { db, table })
    }

    /// Returns the instance of a context, and its next position.
    pub fn find(&self, sequence: &Sequence, context: &str) -> Option<(i64, Option<i64>)> {
        let key = [Key::Text(&sequence.name), Key::Text(context)];
        self.table.read(BY_CONTEXT, key, |row| {
            Some((row.get(c"id")?, row.get(c"next_position")))
        })
    }

    /// Returns the instance of a context, and whether it is open.
    pub fn state(&self, sequence: &Sequence, context: &str) -> Option<(i64, bool)> {
        let key = [Key::Text(&sequence.name), Key::Text(context)];
        let read = |row: &Row| Some((row.get(c"id")?, row.get::<&str>(c"state")? == "OPEN"));
        self.table.read(BY_CONTEXT, key, read)
    }

    /// Whether another open transaction seems to have locked or created the instance of a context.
    pub fn is_in_flight(&self, sequence: &Sequence, context: &str) -> bool {
        let key = [Key::Text(&sequence.name), Key::Text(context)];
        self.table.is_in_flight(BY_CONTEXT, key)
    }

    /// Creates an instance, or falls back to SQL if another transaction has just created it. A stream's instance never
    /// expires.
    pub fn create(
        &self,
        sequence: &Sequence,
        context: &str,
        next_position: Option<i64>,
    ) -> Fast<i64> {
        let values = [
            value(sequence.name.as_str()),
            value(context),
            value(sequence.retention),
            value(next_position),
            value(sequence.is_stream()),
        ];
        self.db
            .execute(&CREATE_INSTANCE, &values)
            .get(0, 0)
            .ok_or(UseSql)
    }

    /// Locks an instance with an UPDATE, as `_inbox_lock_instance()` does, and advances its next
    /// position if it has one. Falls back to SQL unless the instance is open, is still at this
    /// position, and has processed no later one.
    pub fn lock_and_advance(&self, instance: i64, position: Option<i64>) -> Fast<()> {
        let values = [value(instance), value(position)];
        require(self.db.execute(&LOCK_INSTANCE, &values).len() == 1)
    }

    /// Undoes the advance of the position when the message could not be claimed.
    pub fn step_back(&self, instance: i64) {
        self.db.execute(&STEP_BACK, &[value(instance)]);
    }

    /// Lets SQL release waiting messages, or close the instance.
    pub fn release_successors(&self, instance: i64) {
        self.db.execute(&RELEASE_SUCCESSORS, &[value(instance)]);
    }
}
