//! Inserts claims directly into a table and its indexes, which is faster than an INSERT statement.
//!
//! Takes the steps of `ExecInsert` in PostgreSQL's `nodeModifyTable.c` for `ON CONFLICT DO NOTHING`.
//! Waiting for other transactions, and everything that is unusual, is left to a statement.

use std::ptr;

use pgrx::pg_sys;

use super::probe::Table;
use super::spi::Db;
use super::tables::Shape;
use super::value::{Value, raise_mismatch, value};
use super::{Fast, require};

const LOCK: pg_sys::LOCKMODE = pg_sys::RowExclusiveLock as pg_sys::LOCKMODE;
const KEEP_LOCK: pg_sys::LOCKMODE = pg_sys::NoLock as pg_sys::LOCKMODE;

/// A claim table, opened to insert rows.
pub struct Inserter {
    target: Table,
    indexes: Vec<pg_sys::Relation>,
    row: *mut pg_sys::TupleTableSlot,
}

impl Inserter {
    /// Opens a table with all its indexes, unless somebody has changed it, or the user may not insert rows. The locks are kept until
    /// the transaction ends.
    pub fn open(db: &Db, shape: &'static Shape) -> Fast<Self> {
        const INSERT: pg_sys::AclMode = pg_sys::ACL_INSERT as pg_sys::AclMode;
        // SAFETY: the table is open and locked, and the indexes are its own.
        unsafe {
            require(!pg_sys::XactReadOnly)?;
            let target = Table::lock(db, shape, pg_sys::RowExclusiveLock)?;
            let layout = &target.layout;
            let access = pg_sys::pg_class_aclcheck(layout.table, pg_sys::GetUserId(), INSERT);
            require(layout.is_insertable && access == pg_sys::AclResult::ACLCHECK_OK)?;
            Ok(Self {
                indexes: layout
                    .indexes
                    .iter()
                    .map(|index| pg_sys::index_open(*index, LOCK))
                    .collect(),
                row: pg_sys::table_slot_create(target.table, ptr::null_mut()),
                target,
            })
        }
    }

    /// Inserts a row that has these values in the first columns, and NULL in the others. Returns false if another row
    /// may have the same key, or if `is_wanted` returns false. A refused insert leaves a dead row, so look for the key
    /// first. Foreign keys are not checked.
    ///
    /// `is_wanted` is the caller's last check. It runs when the key is already in the index, so no
    /// other transaction can insert the key meanwhile. If it returns false, the row is removed at
    /// once, and unlike after a DELETE, nobody has to wait for this transaction to end.
    pub fn insert(&self, key: [&str; 2], others: &[Value], is_wanted: impl Fn() -> bool) -> bool {
        let values = key.map(value).into_iter().chain(others.iter().copied());
        self.check(values.clone());
        // SAFETY: the values fit the columns. Once the row is in the index, other inserters of the key wait for the
        // speculative token. If the row conflicts, it is deleted before the token is released.
        unsafe {
            pg_sys::ExecStoreAllNullTuple(self.row);
            for (column, value) in values.enumerate() {
                *(*self.row).tts_values.add(column) = value.datum();
                *(*self.row).tts_isnull.add(column) = value.is_null();
            }
            let transaction = pg_sys::GetCurrentTransactionId();
            let token = pg_sys::SpeculativeInsertionLockAcquire(transaction);
            let command = pg_sys::GetCurrentCommandId(true);
            pg_sys::table_tuple_insert_speculative(
                self.target.table,
                self.row,
                command,
                0,
                ptr::null_mut(),
                token,
            );
            let is_new = self.indexes.iter().all(|index| self.insert_entry(*index)) && is_wanted();
            pg_sys::table_tuple_complete_speculative(self.target.table, self.row, token, is_new);
            pg_sys::SpeculativeInsertionLockRelease(transaction);
            is_new
        }
    }

    /// Raises an error unless the values have the types of the first columns, and fill all that are NOT NULL.
    fn check(&self, values: impl Iterator<Item = Value> + Clone) {
        let shape = self.target.layout.shape;
        let mut columns = shape.columns.iter();
        let has_types = values
            .clone()
            .all(|value| columns.next().is_some_and(|it| it.1 == value.kind()));
        let filled = values.take_while(|value| !value.is_null()).count();
        if !has_types
            || shape
                .claims
                .as_ref()
                .is_none_or(|it| filled <= it.time_column)
        {
            raise_mismatch(&shape.name.to_string_lossy());
        }
    }

    /// Inserts the entry of the row into an index. Returns false if the index is unique and another row may have the key.
    unsafe fn insert_entry(&self, index: pg_sys::Relation) -> bool {
        // SAFETY: all columns of the index are columns of the table.
        unsafe {
            let definition = &*(*index).rd_index;
            let columns = definition
                .indkey
                .values
                .as_slice(definition.indnatts as usize);
            let place = |column: &i16| *column as usize - 1;
            let mut values: Vec<_> = columns
                .iter()
                .map(|column| *(*self.row).tts_values.add(place(column)))
                .collect();
            let mut nulls: Vec<_> = columns
                .iter()
                .map(|column| *(*self.row).tts_isnull.add(place(column)))
                .collect();
            let unique_check = if definition.indisunique {
                pg_sys::IndexUniqueCheck::UNIQUE_CHECK_PARTIAL
            } else {
                pg_sys::IndexUniqueCheck::UNIQUE_CHECK_NO
            };
            let is_new = pg_sys::index_insert(
                index,
                values.as_mut_ptr(),
                nulls.as_mut_ptr(),
                &mut (*self.row).tts_tid,
                self.target.table,
                unique_check,
                false,
                ptr::null_mut(),
            );
            is_new || !definition.indisunique
        }
    }
}

impl Drop for Inserter {
    fn drop(&mut self) {
        // After an error, Postgres closes the relations.
        if std::thread::panicking() {
            return;
        }
        // SAFETY: closes what `open` has opened. The next command sees the new rows.
        unsafe {
            pg_sys::ExecDropSingleTupleTableSlot(self.row);
            for index in &self.indexes {
                pg_sys::index_close(*index, KEEP_LOCK);
            }
            pg_sys::CommandCounterIncrement();
        }
    }
}
