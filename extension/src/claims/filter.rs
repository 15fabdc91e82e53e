//! Finds out quickly that a message has no claim in the two sealed tables of the ring, the ones
//! that take no new claims. The filter has a short hash of each of their claims, and
//! `sql/extension/filter.sql` builds it.

use pgrx::pg_sys;

use crate::base::probe::{Row, Table};
use crate::base::spi::Db;
use crate::base::tables::FILTER;

unsafe extern "C-unwind" {
    fn hash_bytes_extended(bytes: *const u8, length: i32, seed: u64) -> u64;
}

/// The filter, opened for look-ups.
pub struct Filter {
    table: Table,
    rotated_at: i64,
    pages: pg_sys::BlockNumber,
}

impl Filter {
    /// Opens the filter. Returns `None` on a standby, or while the filter is being rebuilt. `rotated_at`, the time of
    /// the last rotation, tells a current filter from a stale one; a generation number could repeat after a dump is
    /// restored.
    pub fn open(db: &Db, rotated_at: i64) -> Option<Self> {
        // SAFETY: reads the state of the server. A standby has no file for an unlogged table.
        if unsafe { pg_sys::RecoveryInProgress() } {
            return None;
        }
        // Hold the lock only briefly, so that a rebuild of the filter need not wait for this transaction.
        let table = Table::open_briefly(db, &FILTER).ok()?;
        Some(Self {
            pages: table.final_blocks(),
            table,
            rotated_at,
        })
    }

    /// Whether the claim is certainly in neither of the sealed tables.
    pub fn excludes(&self, consumer: &str, message_id: &str) -> bool {
        if self.pages == 0 {
            return false;
        }
        let hash = hash(message_id, hash(consumer, 0));
        let number = (((hash >> 32) * u64::from(self.pages)) >> 32) as u32;
        let lacks_hash = |row: &Row| {
            let hashes = row
                .get::<&[u8]>(c"page")?
                .strip_prefix(&self.rotated_at.to_be_bytes())?
                .strip_prefix(&self.pages.to_be_bytes())?
                .strip_prefix(&number.to_be_bytes())?;
            let (hashes, _) = hashes.as_chunks();
            Some(hashes.binary_search(&(hash as u32).to_be_bytes()).is_err())
        };
        self.table
            .read_block(number, 1, lacks_hash)
            .unwrap_or_default()
    }
}

/// The hash of `hashtextextended()`.
fn hash(text: &str, seed: u64) -> u64 {
    // SAFETY: the function reads the bytes of the text.
    unsafe { hash_bytes_extended(text.as_ptr(), text.len() as i32, seed) }
}
