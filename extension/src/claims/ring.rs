//! The ring of three tables with the claims of plain consumers and streams, at READ COMMITTED. New
//! claims go into the current table, and the other two are sealed. A rotation empties the oldest
//! table, and makes it the current one. To "give a claim back" is to delete it, so that its message
//! can run again. `sql/ring.md` explains the protocol, and `sql/claims/ring.sql` has the same steps
//! in SQL.

use std::cell::{Cell, OnceCell};

use pgrx::datum::{TimestampWithTimeZone, clock_timestamp};
use pgrx::pg_sys::BuiltinOid::{TEXTARRAYOID, TEXTOID};
use pgrx::{Uuid, pg_sys};

use super::filter::Filter;
use super::packed::Packed;
use crate::base::insert::Inserter;
use crate::base::probe::{Key, Row, Table};
use crate::base::spi::{Db, Rows, Statement};
use crate::base::tables::{BY_KEY, RING, RING_CLAIMS};
use crate::base::value::value;
use crate::base::{Fast, UseSql};

macro_rules! for_each_table {
    ($before:literal, $after:literal, $parameters:expr) => {
        [
            Statement::new(concat!($before, "{s}inbox_claim_0", $after), $parameters),
            Statement::new(concat!($before, "{s}inbox_claim_1", $after), $parameters),
            Statement::new(concat!($before, "{s}inbox_claim_2", $after), $parameters),
        ]
    };
}

static INSERT: [Statement; 3] = for_each_table!(
    "INSERT INTO ",
    " (consumer, message_id) VALUES ($1, $2) ON CONFLICT DO NOTHING",
    &[TEXTOID, TEXTOID]
);
static INSERT_MANY: [Statement; 3] = for_each_table!(
    "INSERT INTO ",
    " AS c (consumer, message_id) SELECT $1, u.id FROM pg_catalog.unnest($2) AS u (id) \
     ON CONFLICT DO NOTHING RETURNING c.message_id",
    &[TEXTOID, TEXTARRAYOID]
);
/// Waits while another transaction is giving the claim back. Returns no row if it was given back.
static LOCK: [Statement; 3] = for_each_table!(
    "SELECT FROM ",
    " AS c WHERE c.consumer OPERATOR(pg_catalog.=) $1 AND c.message_id OPERATOR(pg_catalog.=) $2 FOR KEY SHARE",
    &[TEXTOID, TEXTOID]
);

thread_local! {
    /// Whether the last message of this session had a claim in the current table. Then the next one probably has one, too.
    static WAS_DUPLICATE: Cell<bool> = const { Cell::new(false) };
}

/// The ring, which cannot be rotated until the transaction ends.
pub struct Ring<'a> {
    db: &'a Db,
    current: usize,
    current_table: Table,
    sealed: [OnceCell<Fast<Table>>; 3],
    /// For each table, whether [`Self::enter_for`] has found no claim of its name there, so that searches can skip the
    /// table.
    lacks_name: [bool; 3],
    filter: Option<Filter>,
    packed: Option<Packed<'a>>,
}

impl<'a> Ring<'a> {
    /// Takes the lock that keeps rotations away, and reads after that which table is the current
    /// one.
    pub fn enter(db: &'a Db) -> Fast<Self> {
        let ring = Table::lock(db, &RING, pg_sys::RowShareLock)?;
        // While a dump is restored, there are two rows. The newest one counts.
        let newest = ring.read_last(|row| {
            let runs = row.get::<Vec<i64>>(c"runs");
            let packed = runs.and_then(|runs| Some((runs, row.get::<Uuid>(c"salt")?)));
            let rotated_at = row.get::<TimestampWithTimeZone>(c"sealed_at")?.into();
            Some((row.get::<i64>(c"generation")?, rotated_at, packed))
        });
        let (generation, rotated_at, packed) = newest.ok_or(UseSql)?;
        let current = usize::try_from(generation % 3).map_err(|_| UseSql)?;
        let packed = packed.map(|(runs, salt)| Packed::open(db, &runs, salt));
        Ok(Self {
            db,
            current,
            current_table: Table::open(db, &RING_CLAIMS[current])?,
            sealed: Default::default(),
            lacks_name: [false; 3],
            filter: Filter::open(db, rotated_at),
            packed: packed.transpose()?,
        })
    }

    /// Like [`Self::enter`], for messages that all have this claim name. For a larger batch, it pays to check first
    /// which tables contain the name at all.
    pub fn enter_for(db: &'a Db, name: &str, messages: usize) -> Fast<Self> {
        let mut ring = Self::enter(db)?;
        if messages >= 10 {
            for number in 0..3 {
                let table = if number == ring.current {
                    &ring.current_table
                } else {
                    ring.sealed(number)?
                };
                ring.lacks_name[number] = !table.contains(BY_KEY, [Key::Text(name)]);
            }
        }
        Ok(ring)
    }

    fn sealed(&self, table: usize) -> Fast<&Table> {
        let table = self.sealed[table].get_or_init(|| Table::open(self.db, &RING_CLAIMS[table]));
        table.as_ref().map_err(|_| UseSql)
    }

    /// The sealed tables that may have the claim. For most messages, the filter says that there are none.
    fn sealed_tables(&self, consumer: &str, message_id: &str) -> impl Iterator<Item = usize> {
        let filter = self.filter.as_ref();
        let is_excluded = filter.is_some_and(|filter| filter.excludes(consumer, message_id));
        let distances = if is_excluded { 0..0 } else { 1..3 };
        let tables = distances.map(|distance| (self.current + distance) % 3);
        tables.filter(|table| !self.lacks_name[*table])
    }

    /// Whether one of the two sealed tables has the claim, or it is packed. Waits while another transaction is giving it back.
    pub fn is_sealed(&self, consumer: &str, message_id: &str) -> Fast<bool> {
        let key = [Key::Text(consumer), Key::Text(message_id)];
        for table in self.sealed_tables(consumer, message_id) {
            let lock = || {
                self.db
                    .execute(&LOCK[table], &[value(consumer), value(message_id)])
            };
            let claim = self
                .sealed(table)?
                .read(BY_KEY, key, |claim: &Row| Some(claim.may_be_deleted()));
            if claim.is_some_and(|may_be_deleted| !may_be_deleted || lock().len() == 1) {
                return Ok(true);
            }
        }
        let packed = self.packed.as_ref();
        packed.map_or(Ok(false), |packed| packed.contains(consumer, message_id))
    }

    /// Whether one of the tables has the claim, or it is packed.
    pub fn contains(&self, consumer: &str, message_id: &str) -> Fast<bool> {
        Ok(self.is_current(consumer, message_id) || self.is_sealed(consumer, message_id)?)
    }

    /// Whether the current table has the claim.
    pub fn is_current(&self, consumer: &str, message_id: &str) -> bool {
        let key = [Key::Text(consumer), Key::Text(message_id)];
        !self.lacks_name[self.current] && self.current_table.contains(BY_KEY, key)
    }

    /// Whether another open transaction has the claim in the current table.
    pub fn is_in_flight(&self, consumer: &str, message_id: &str) -> bool {
        let key = [Key::Text(consumer), Key::Text(message_id)];
        self.current_table.is_in_flight(BY_KEY, key)
    }

    /// Inserts claims in the given order without waiting, and returns how many. Stops at the first message that may
    /// have a claim in the current table, or for which `is_wanted` is false; see [`Inserter::insert`]. Returns 0 if the
    /// table needs an INSERT statement.
    pub fn insert_new(
        &self,
        consumer: &str,
        message_ids: &[&str],
        is_wanted: impl Fn() -> bool,
    ) -> usize {
        let Ok(table) = Inserter::open(self.db, &RING_CLAIMS[self.current]) else {
            return 0;
        };
        // A conflicting insert leaves a dead row, and a mass redelivery would leave many. A lookup prevents that, but
        // costs almost as much as the insert, so it is made only for a batch or after a duplicate.
        if let Some(first) = message_ids.first()
            && (message_ids.len() > 1 || WAS_DUPLICATE.get())
        {
            let key = [Key::Text(consumer), Key::Text(first)];
            let is_duplicate = self.current_table.contains(BY_KEY, key);
            WAS_DUPLICATE.set(is_duplicate);
            if is_duplicate {
                return 0;
            }
        }
        let claim =
            |id: &&&str| table.insert([consumer, id], &[value(clock_timestamp())], &is_wanted);
        let inserted = message_ids.iter().take_while(claim).count();
        WAS_DUPLICATE.set(inserted < message_ids.len());
        inserted
    }

    /// Inserts a claim. Waits while another transaction has it. Returns false for a duplicate.
    pub fn insert(&self, consumer: &str, message_id: &str) -> bool {
        let values = [value(consumer), value(message_id)];
        self.db.execute(&INSERT[self.current], &values).len() == 1
    }

    /// Inserts many claims in the given order, and returns the message ids of those that were not
    /// there yet.
    pub fn insert_many(&self, consumer: &str, message_ids: &[&str]) -> Rows<'a> {
        let values = [value(consumer), value(message_ids.to_vec())];
        self.db.execute(&INSERT_MANY[self.current], &values)
    }
}
