//! Receives a message that arrives in order. Each ordering repeats that one case of its file in `sql/ordering`, and leaves
//! all others to SQL.

mod arrival;
pub mod conditions;
pub mod declared;
pub mod instances;
mod position;
pub mod records;

use self::declared::{Declaration, Ordering};
use self::instances::Instances;
use self::records::Records;
use crate::base::spi::Db;
use crate::base::{Fast, require};
use crate::claims::store::Sequenced;
use crate::statistics::{Kind, Wait};

/// A message with a valid key and context.
pub struct Message<'a> {
    pub message_type: &'a str,
    pub id: &'a str,
    pub context: &'a str,
    pub position: Option<i64>,
}

/// A message is claimed, and its handler must run.
pub struct Admitted {
    /// With arrival ordering, it needs none.
    pub instance: Option<i64>,
    /// Whether the instance has a READY message.
    pub released: bool,
}

/// The tables are opened before anything is written, because SQL cannot take over after the claim.
struct Inbox<'a> {
    db: &'a Db,
    instances: Instances<'a>,
    claims: Sequenced<'a>,
    records: Records<'a>,
}

pub fn receive(db: &Db, message: &Message<'_>) -> Fast<Admitted> {
    let Message {
        message_type, id, ..
    } = *message;
    let inbox = Inbox {
        db,
        instances: Instances::lock_declarations(db)?,
        claims: Sequenced::open(db)?,
        records: Records::open(db)?,
    };
    require(!inbox.claims.is_with_instance(message_type, id))?;
    require(!inbox.records.contains(message_type, id))?;
    let declared = Declaration::of(db, message_type)?;
    require(!declared.sequence.has_sql_rules && !declared.sequence.is_recording())?;
    let _wait = Wait::begin_if(Kind::Sequence, message_type, || {
        inbox.claims.is_in_flight(message_type, id)
    });
    let instance = match declared.sequence.ordering {
        Ordering::Arrival => arrival::receive(&inbox, &declared, message).map(|()| None)?,
        Ordering::Conditions => Some(conditions::receive(&inbox, &declared, message)?),
        Ordering::Position => Some(position::receive(&inbox, &declared, message)?),
    };
    let released = instance.is_some_and(|it| inbox.records.has_any(it, Some("READY")));
    Ok(Admitted { instance, released })
}
