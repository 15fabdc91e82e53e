//! Looks up packed claims, at READ COMMITTED. `sql/claims/packed.sql` has the same steps in SQL.

use std::ffi::CStr;

use pgrx::{Uuid, pg_sys};
use sha2::{Digest, Sha256};

use crate::probe::{Index, Key, Row};
use crate::spi::Db;

/// The bytes of a hash.
const HASH: usize = 12;

/// The tables for runs, with their indexes.
const TABLES: [(&CStr, &CStr); 20] = [
    (c"inbox_packed_0", c"inbox_packed_0_pkey"),
    (c"inbox_packed_1", c"inbox_packed_1_pkey"),
    (c"inbox_packed_2", c"inbox_packed_2_pkey"),
    (c"inbox_packed_3", c"inbox_packed_3_pkey"),
    (c"inbox_packed_4", c"inbox_packed_4_pkey"),
    (c"inbox_packed_5", c"inbox_packed_5_pkey"),
    (c"inbox_packed_6", c"inbox_packed_6_pkey"),
    (c"inbox_packed_7", c"inbox_packed_7_pkey"),
    (c"inbox_packed_8", c"inbox_packed_8_pkey"),
    (c"inbox_packed_9", c"inbox_packed_9_pkey"),
    (c"inbox_packed_10", c"inbox_packed_10_pkey"),
    (c"inbox_packed_11", c"inbox_packed_11_pkey"),
    (c"inbox_packed_12", c"inbox_packed_12_pkey"),
    (c"inbox_packed_13", c"inbox_packed_13_pkey"),
    (c"inbox_packed_14", c"inbox_packed_14_pkey"),
    (c"inbox_packed_15", c"inbox_packed_15_pkey"),
    (c"inbox_packed_16", c"inbox_packed_16_pkey"),
    (c"inbox_packed_17", c"inbox_packed_17_pkey"),
    (c"inbox_packed_18", c"inbox_packed_18_pkey"),
    (c"inbox_packed_19", c"inbox_packed_19_pkey"),
];

/// A complete run.
struct Run {
    table: Index,
    generation: i64,
    pages: i64,
}

impl Run {
    /// The page to which a hash belongs.
    fn page_of(&self, hash: &[u8; HASH]) -> i64 {
        let prefix = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        (i64::from(prefix) * self.pages) >> 32
    }
}

/// The runs of packed claims. The caller has locked the ring, so that no table is emptied.
pub struct Packed<'a> {
    db: &'a Db,
    runs: Vec<Run>,
    salt: Uuid,
}

impl<'a> Packed<'a> {
    /// Opens the runs that `inbox_claim_ring` lists: id, generation and pages of each.
    pub fn open(db: &'a Db, runs: &[i64], salt: Uuid) -> Self {
        let (runs, _) = runs.as_chunks();
        let open = |&[id, generation, pages]: &[i64; 3]| {
            let (table, index) = TABLES[id as usize];
            Run {
                table: Index::open(db, table, index),
                generation,
                pages,
            }
        };
        Self {
            db,
            runs: runs.iter().map(open).collect(),
            salt,
        }
    }

    /// Whether a run has the claim. Waits while another transaction is giving it back.
    pub fn contains(&self, consumer: &str, message_id: &str) -> bool {
        let digest = Sha256::new()
            .chain_update(self.salt.as_bytes())
            .chain_update(consumer)
            .chain_update(b"\0")
            .chain_update(message_id)
            .finalize();
        let Some(hash) = digest.first_chunk::<HASH>() else {
            return false;
        };
        self.finds(hash) && (!waits_for_return(hash) || self.finds(hash))
    }

    /// Whether a run has the claim, and it was not given back before.
    fn finds(&self, hash: &[u8; HASH]) -> bool {
        self.runs.iter().any(|run| {
            let page = run.page_of(hash);
            let has_hash = |row: &Row| {
                let (hashes, _) = row.get::<&[u8]>(c"hashes")?.as_chunks::<HASH>();
                let is_page = run.page_of(hashes.first()?) == page;
                is_page.then(|| hashes.binary_search(hash).is_ok())
            };
            // Usually, each page is in the block with the same number.
            let is_in_page = run
                .table
                .read_block(page as u32, has_hash)
                .or_else(|| run.table.read([Key::Bigint(page)], has_hash));
            is_in_page == Some(true) && !self.is_returned(hash, run.generation)
        })
    }

    /// Whether the claim was given back after this generation.
    fn is_returned(&self, hash: &[u8], generation: i64) -> bool {
        let returned = Index::open(
            self.db,
            c"inbox_claim_returned",
            c"inbox_claim_returned_pkey",
        );
        let last = returned.read([Key::Bytes(hash)], |row| row.get::<i64>(c"generation"));
        last.is_some_and(|last| last > generation)
    }
}

/// Waits for transactions that may be giving the claim back: `_inbox_return_packed()` takes the same advisory lock in shared mode. Returns
/// whether there were any.
fn waits_for_return(hash: &[u8; HASH]) -> bool {
    const LOCK: pg_sys::LOCKMODE = pg_sys::ExclusiveLock as pg_sys::LOCKMODE;
    // SAFETY: if the wait ends with an error, this transaction does not have the lock.
    unsafe {
        let lock = pg_sys::LOCKTAG {
            locktag_field1: pg_sys::MyDatabaseId.to_u32(),
            locktag_field2: 1_768_841_080,
            locktag_field3: hash[0].into(),
            locktag_field4: 2, // it has two keys
            locktag_type: pg_sys::LockTagType::LOCKTAG_ADVISORY as u8,
            locktag_lockmethodid: pg_sys::USER_LOCKMETHOD as u8,
        };
        let has_waited = pg_sys::LockAcquire(&lock, LOCK, false, true)
            == pg_sys::LockAcquireResult::LOCKACQUIRE_NOT_AVAIL;
        if has_waited {
            pg_sys::LockAcquire(&lock, LOCK, false, false);
        }
        pg_sys::LockRelease(&lock, LOCK, false);
        has_waited
    }
}
