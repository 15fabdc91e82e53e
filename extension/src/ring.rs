//! The ring of tables with the claims of plain consumers, at READ COMMITTED. `docs/ring.md` explains the protocol, and
//! `sql/claims/ring.sql` has the same steps in SQL.

use std::cell::{Cell, OnceCell};
use std::ffi::CStr;

use pgrx::pg_sys::BuiltinOid::{TEXTARRAYOID, TEXTOID};
use pgrx::{Uuid, pg_sys};

use crate::filter::Filter;
use crate::insert::Table;
use crate::packed::Packed;
use crate::probe::{Index, Key, Row};
use crate::spi::{Db, Rows, Statement, value};

const TABLES: [(&CStr, &CStr); 3] = [
    (c"inbox_claim_0", c"inbox_claim_0_pkey"),
    (c"inbox_claim_1", c"inbox_claim_1_pkey"),
    (c"inbox_claim_2", c"inbox_claim_2_pkey"),
];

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
    tables: [OnceCell<Index>; 3],
    filter: Option<Filter>,
    packed: Option<Packed<'a>>,
}

impl<'a> Ring<'a> {
    /// Takes the lock that keeps rotations away, and reads after that which table is the current
    /// one.
    pub fn enter(db: &'a Db) -> Self {
        const GATE: pg_sys::LOCKMODE = pg_sys::RowShareLock as pg_sys::LOCKMODE;
        let ring = Index::lock(db, c"inbox_claim_ring", c"inbox_claim_ring_pkey", GATE);
        // While a dump is restored, there are two rows. The newest one counts. 0.3.0 has no packed claims.
        let newest = ring.read_last(|row| {
            let runs = row.get::<Vec<i64>>(c"runs");
            let packed = runs.and_then(|runs| Some((runs, row.get::<Uuid>(c"salt")?)));
            // A time is a number of microseconds.
            let rotated_at = row.get::<i64>(c"sealed_at")?;
            Some((row.get::<i64>(c"generation")?, rotated_at, packed))
        });
        let (generation, rotated_at, packed) = newest.unwrap_or_default();
        Self {
            db,
            current: (generation % 3) as usize,
            tables: Default::default(),
            filter: Filter::open(db, rotated_at),
            packed: packed.map(|(runs, salt)| Packed::open(db, &runs, salt)),
        }
    }

    fn table(&self, table: usize) -> &Index {
        let (name, index) = TABLES[table];
        self.tables[table].get_or_init(|| Index::open(self.db, name, index))
    }

    /// The sealed tables that may have the claim. For most messages, the filter says that there are none.
    fn sealed_tables(&self, consumer: &str, message_id: &str) -> impl Iterator<Item = usize> {
        let filter = self.filter.as_ref();
        let is_excluded = filter.is_some_and(|filter| filter.excludes(consumer, message_id));
        let distances = if is_excluded { 0..0 } else { 1..3 };
        let current = self.current;
        distances.map(move |distance| (current + distance) % 3)
    }

    /// Whether one of the two sealed tables has the claim, or it is packed. Waits while another transaction is giving it back.
    pub fn is_sealed(&self, consumer: &str, message_id: &str) -> bool {
        let key = [Key::Text(consumer), Key::Text(message_id)];
        self.sealed_tables(consumer, message_id).any(|table| {
            let may_be_deleted = |claim: &Row| Some(claim.may_be_deleted());
            let claim = self.table(table).read(key, may_be_deleted);
            claim.is_some_and(|may_be_deleted| {
                let values = [value(consumer), value(message_id)];
                !may_be_deleted || self.db.execute(&LOCK[table], &values).len() == 1
            })
        }) || self.is_packed(consumer, message_id)
    }

    fn is_packed(&self, consumer: &str, message_id: &str) -> bool {
        let packed = self.packed.as_ref();
        packed.is_some_and(|packed| packed.contains(consumer, message_id))
    }

    /// Whether one of the tables has the claim, or it is packed.
    pub fn contains(&self, consumer: &str, message_id: &str) -> bool {
        let key = [Key::Text(consumer), Key::Text(message_id)];
        let mut sealed = self.sealed_tables(consumer, message_id);
        self.table(self.current).contains(key)
            || sealed.any(|table| self.table(table).contains(key))
            || self.is_packed(consumer, message_id)
    }

    /// Whether another open transaction has the claim in the current table.
    pub fn is_in_flight(&self, consumer: &str, message_id: &str) -> bool {
        let key = [Key::Text(consumer), Key::Text(message_id)];
        self.table(self.current).is_in_flight(key)
    }

    /// Inserts claims of messages that nobody else has claimed, in the given order. Returns how many: it ends at the first message
    /// that may have a claim in the current table or is not wanted, see [`Table::insert`], or at once if this needs a statement.
    pub fn insert_new(
        &self,
        consumer: &str,
        message_ids: &[&str],
        is_wanted: impl Fn() -> bool,
    ) -> usize {
        let (table, index) = TABLES[self.current];
        let Some(table) = Table::open(self.db, table, &[index], 0) else {
            return 0;
        };
        // A row that meets another one stays behind as a dead one. This look-up prevents that when many messages are delivered again. For
        // each new message, it would cost almost as much as the row.
        if let Some(first) = message_ids.first()
            && (message_ids.len() > 1 || WAS_DUPLICATE.get())
        {
            let key = [Key::Text(consumer), Key::Text(first)];
            let is_duplicate = self.table(self.current).contains(key);
            WAS_DUPLICATE.set(is_duplicate);
            if is_duplicate {
                return 0;
            }
        }
        let claim = |id: &&&str| {
            // SAFETY: reads the clock.
            let claimed_at = unsafe { pg_sys::GetCurrentTimestamp() };
            table.insert([consumer, id], &[value(claimed_at)], &is_wanted)
        };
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
    pub fn insert_many(&self, consumer: &str, message_ids: &[&str]) -> Rows {
        let values = [value(consumer), value(message_ids.to_vec())];
        self.db.execute(&INSERT_MANY[self.current], &values)
    }
}
