//! Caches the claim names of each run of packed claims: the consumers and types that have claims in
//! it. Decoding long lists each time would cost several times as much as the rest of `inbox_take`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::base::probe::Row;

/// The claim names in a run. `None` if the run may have any name.
pub type Names = Option<Rc<BTreeSet<String>>>;

/// Tells apart the rows that `inbox_claim_run` has had for one id. A committed transaction leaves at most one of them visible.
#[derive(Clone, Copy, PartialEq)]
struct Version {
    writer: u32,
    /// Needed because `writer`, a transaction id, can wrap around.
    generation: i64,
}

thread_local! {
    /// The decoded names, by run id. Ids are reused, so the cache stays small.
    static KNOWN: RefCell<BTreeMap<i64, (Version, Names)>> = RefCell::default();
}

/// Returns the names in this row of `inbox_claim_run`.
pub fn read(row: &Row, id: i64, generation: i64) -> Names {
    let Some(writer) = row.committed_writer() else {
        return decode(row);
    };
    let version = Version { writer, generation };
    match KNOWN.with_borrow(|known| known.get(&id).cloned()) {
        Some((known, names)) if known == version => names,
        _ => {
            let names = decode(row);
            KNOWN.with_borrow_mut(|known| known.insert(id, (version, names.clone())));
            names
        }
    }
}

fn decode(row: &Row) -> Names {
    let names = row.get::<Vec<String>>(c"names")?;
    Some(Rc::new(names.into_iter().collect()))
}
