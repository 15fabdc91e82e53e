//! Reads declarations, and caches them for the session.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use pgrx::datum::clock_timestamp;
use pgrx::prelude::*;

use crate::base::probe::{Key, PageVersion, Row, Table};
use crate::base::spi::Db;
use crate::base::tables::{BY_KEY, MESSAGE_TYPES, SEQUENCES};
use crate::base::{Fast, UseSql};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ordering {
    Arrival,
    Conditions,
    Position,
}

/// A row of `sequence_type`.
pub struct Sequence {
    pub name: String,
    pub ordering: Ordering,
    pub required_types: Vec<String>,
    pub retention: Interval,
    /// It has options, or was a stream before. Only SQL knows what that means.
    pub has_sql_rules: bool,
    recording_until: Option<TimestampWithTimeZone>,
    /// `None` if the row can still be rolled back.
    page: Option<pg_sys::BlockNumber>,
}

impl Sequence {
    pub fn read(db: &Db, name: &str) -> Fast<Self> {
        let sequences = Table::open(db, &SEQUENCES)?;
        sequences
            .read(BY_KEY, [Key::Text(name)], Self::of_row)
            .ok_or(UseSql)
    }

    fn of_row(row: &Row) -> Option<Self> {
        let options: Vec<String> = row.get(c"options").unwrap_or_default();
        Some(Self {
            name: row.get(c"name")?,
            ordering: match row.get::<String>(c"ordering")?.as_str() {
                "arrival" => Ordering::Arrival,
                "conditions" => Ordering::Conditions,
                "position" => Ordering::Position,
                _ => return None,
            },
            required_types: row.get(c"required_types")?,
            retention: row.get(c"retention")?,
            has_sql_rules: !options.is_empty() || row.get(c"was_stream") == Some(true),
            recording_until: row.get(c"recording_until"),
            page: row.committed_page(),
        })
    }

    pub fn is_recording(&self) -> bool {
        self.recording_until
            .is_some_and(|end| end > clock_timestamp())
    }
}

/// Returns the sequence and the predecessors of a message type, if it is declared.
fn read_type(db: &Db, message_type: &str) -> Fast<Option<(String, Vec<String>)>> {
    let read = |row: &Row| Some((row.get(c"sequence_name")?, row.get(c"predecessors")?));
    Ok(Table::open(db, &MESSAGE_TYPES)?.read(BY_KEY, [Key::Text(message_type)], read))
}

/// Whether a message type may belong to another sequence than this one. A stream without types has its name as its type.
pub fn may_belong_elsewhere(db: &Db, message_type: &str, sequence: &str) -> Fast<bool> {
    Ok(match read_type(db, message_type)? {
        Some((owner, _)) => owner != sequence,
        None => Table::open(db, &SEQUENCES)?.contains(BY_KEY, [Key::Text(message_type)]),
    })
}

/// What is declared for a message type.
pub struct Declaration {
    pub sequence: Sequence,
    pub predecessors: Vec<String>,
}

/// Each redeclaration changes the row in `sequence_type`, and with it the version of its page.
type Known = (Rc<Declaration>, PageVersion);

thread_local! {
    /// By schema and message type.
    static KNOWN: RefCell<HashMap<(pg_sys::Oid, String), Known>> = RefCell::default();
}

impl Declaration {
    /// The caller has locked the declarations. Otherwise, the row could change before the version of its page is read.
    pub fn of(db: &Db, message_type: &str) -> Fast<Rc<Self>> {
        let sequences = Table::open_briefly(db, &SEQUENCES)?;
        let key = (db.schema(), message_type.to_owned());
        if let Some((declaration, version)) = KNOWN.with_borrow(|known| known.get(&key).cloned())
            && sequences.is_unchanged(version)
        {
            return Ok(declaration);
        }
        let (sequence, predecessors) = read_type(db, message_type)?.ok_or(UseSql)?;
        let sequence = Sequence::read(db, &sequence)?;
        let version = sequence.page.and_then(|page| sequences.version(page));
        let declaration = Rc::new(Self {
            sequence,
            predecessors,
        });
        if let Some(version) = version {
            KNOWN.with_borrow_mut(|known| known.insert(key, (declaration.clone(), version)));
        }
        Ok(declaration)
    }
}
