//! Looks up records: the rows of stored messages in `sequenced_message`.

use pgrx::pg_sys::BuiltinOid::{INT8OID, TEXTOID};

use crate::base::Fast;
use crate::base::probe::{Key, Row, Table};
use crate::base::spi::{Db, Statement};
use crate::base::tables::{BY_INSTANCE, BY_KEY, MESSAGES};
use crate::base::value::value;

static RESOLVE_FAILURE: Statement = Statement::new(
    "SELECT {s}_inbox_resolve_failure($1, $2, $3)",
    &[TEXTOID, TEXTOID, INT8OID],
);

static TAKE_HEAD: Statement = Statement::new(
    "SELECT WHERE {s}_inbox_take_head( \
         (SELECT s FROM {s}sequence_type s WHERE s.name OPERATOR(pg_catalog.=) $1), $2, $3, $4)",
    &[TEXTOID; 4],
);

pub struct Records<'a> {
    db: &'a Db,
    table: Table,
}

impl<'a> Records<'a> {
    pub fn open(db: &'a Db) -> Fast<Self> {
        Table::open(db, &MESSAGES).map(|table| Self { db, table })
    }

    /// Whether the message is stored. Does not distinguish a message type and a plain consumer of the same name.
    pub fn contains(&self, name: &str, id: &str) -> bool {
        self.table
            .contains(BY_KEY, [Key::Text(name), Key::Text(id)])
    }

    /// Whether the message is stored, and not at another position than the given one.
    pub fn contains_at(&self, name: &str, id: &str, position: Option<i64>) -> bool {
        let is_elsewhere = |row: &Row| {
            let both = position.zip(row.get::<i64>(c"position"));
            Some(both.is_some_and(|(given, stored)| given != stored))
        };
        let key = [Key::Text(name), Key::Text(id)];
        self.table.read(BY_KEY, key, is_elsewhere) == Some(false)
    }

    /// Whether another open transaction seems to be storing or handling the message.
    pub fn is_in_flight(&self, name: &str, id: &str) -> bool {
        self.table
            .is_in_flight(BY_KEY, [Key::Text(name), Key::Text(id)])
    }

    /// Whether an instance stores a message in this state, or in any.
    pub fn has_any(&self, instance: i64, state: Option<&str>) -> bool {
        let instance = Key::Bigint(instance);
        match state {
            Some(state) => self
                .table
                .contains(BY_INSTANCE, [instance, Key::Text(state)]),
            None => self.table.contains(BY_INSTANCE, [instance]),
        }
    }

    /// Lets SQL take a stored message if it is the first READY one of its context. The caller has
    /// locked the declarations.
    pub fn take_head(&self, sequence: &str, context: &str, name: &str, id: &str) -> bool {
        let arguments = [sequence, context, name, id].map(value);
        self.db.execute(&TAKE_HEAD, &arguments).len() == 1
    }

    /// Deletes an earlier failure of a message that was just claimed.
    pub fn resolve_failure(&self, name: &str, id: &str, instance: Option<i64>) {
        if self.contains(name, id) {
            self.db
                .execute(&RESOLVE_FAILURE, &[value(name), value(id), value(instance)]);
        }
    }
}
