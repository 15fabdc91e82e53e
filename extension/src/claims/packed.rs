//! Looks up packed claims, at READ COMMITTED. `sql/claims/packed.sql` has the same steps in SQL.

use pgrx::{Uuid, pg_sys};
use sha2::{Digest, Sha256};

use crate::base::probe::{Key, Row, Table};
use crate::base::spi::Db;
use crate::base::tables::{BY_KEY, RETURNED, RUNS};
use crate::base::{Fast, UseSql};

/// The bytes of a hash.
const HASH: usize = 12;

/// A complete run.
struct Run {
    table: Table,
    generation: i64,
    pages: i64,
}

impl Run {
    /// The page to which a hash belongs.
    fn page_of(&self, hash: &[u8; HASH]) -> i64 {
        let prefix = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        (i64::from(prefix) * self.pages) >> 32
    }

    fn contains(&self, hash: &[u8; HASH]) -> bool {
        let page = self.page_of(hash);
        let has_hash = |row: &Row| {
            let (hashes, _) = row.get::<&[u8]>(c"hashes")?.as_chunks::<HASH>();
            let is_page = self.page_of(hashes.first()?) == page;
            is_page.then(|| hashes.binary_search(hash).is_ok())
        };
        // Usually, each page is in the block with the same number.
        let in_block = self.table.read_block(page as u32, has_hash);
        in_block.or_else(|| self.table.read(BY_KEY, [Key::Bigint(page)], has_hash)) == Some(true)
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
    pub fn open(db: &'a Db, runs: &[i64], salt: Uuid) -> Fast<Self> {
        let (runs, _) = runs.as_chunks();
        let open = |&[id, generation, pages]: &[i64; 3]| {
            let table = Table::open(db, RUNS.get(id as usize).ok_or(UseSql)?)?;
            Ok(Run {
                table,
                generation,
                pages,
            })
        };
        let runs = runs.iter().map(open).collect::<Fast<_>>()?;
        Ok(Self { db, runs, salt })
    }

    /// Whether a run has the claim. Waits while another transaction is giving it back.
    pub fn contains(&self, consumer: &str, message_id: &str) -> Fast<bool> {
        let digest = Sha256::new()
            .chain_update(self.salt.as_bytes())
            .chain_update(consumer)
            .chain_update(b"\0")
            .chain_update(message_id)
            .finalize();
        let hash = digest.first_chunk::<HASH>().ok_or(UseSql)?;
        Ok(self.finds(hash)? && (!waits_for_return(hash) || self.finds(hash)?))
    }

    /// Whether a run has the claim, and it was not given back in a later generation.
    fn finds(&self, hash: &[u8; HASH]) -> Fast<bool> {
        for run in self.runs.iter().filter(|run| run.contains(hash)) {
            let returned = Table::open(self.db, &RETURNED)?;
            let last = returned.read(BY_KEY, [Key::Bytes(hash)], |row| {
                row.get::<i64>(c"generation")
            });
            if last.is_none_or(|last| last <= run.generation) {
                return Ok(true);
            }
        }
        Ok(false)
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
