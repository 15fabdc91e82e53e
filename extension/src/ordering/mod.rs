//! The fast path for a new message that arrives in order, and so can run at once. Each ordering
//! repeats only that case of its file in `sql/ordering`, and leaves all others to SQL.

mod arrival;
pub mod conditions;
pub mod declared;
pub mod instances;
mod position;
pub mod records;
pub mod waits;

use self::declared::{Declaration, Ordering, Sequence};
use self::instances::Instances;
use self::records::Records;
use crate::base::spi::Db;
use crate::base::{Fast, require};
use crate::claims::store::{Home, NewClaim, Sequenced};
use crate::statistics::{Kind, Wait};

/// A message with a valid key and context.
pub struct Message<'a> {
    pub message_type: &'a str,
    pub id: &'a str,
    pub context: &'a str,
    pub position: Option<i64>,
    /// Whether the message may also have been claimed without a context, under the same name.
    pub may_be_plain: bool,
}

/// The tables needed to receive a message. Opening a table can fail and leave the call to SQL, so
/// all are opened before anything is written: after the claim, SQL could not take over.
pub struct Inbox<'a> {
    db: &'a Db,
    instances: Instances<'a>,
    claims: Sequenced<'a>,
    pub records: Records<'a>,
}

impl<'a> Inbox<'a> {
    /// Opens the tables, and locks the declarations until the transaction ends.
    pub fn open(db: &'a Db) -> Fast<Self> {
        Ok(Self {
            db,
            instances: Instances::lock_declarations(db)?,
            claims: Sequenced::open(db)?,
            records: Records::open(db)?,
        })
    }

    /// Claims a new message that may run now. Returns its locked instance, or `None` with arrival ordering, which needs
    /// no instance.
    pub fn receive(&self, declared: &Declaration, message: &Message<'_>) -> Fast<Option<i64>> {
        require(!declared.sequence.has_sql_rules && !declared.sequence.is_recording())?;
        require(!self.stores(message))?;
        require(
            !self
                .claims
                .is_with_instance(message.message_type, message.id),
        )?;
        match declared.sequence.ordering {
            Ordering::Arrival => arrival::receive(self, declared, message).map(|()| None),
            Ordering::Conditions => conditions::receive(self, declared, message).map(Some),
            Ordering::Position => position::receive(self, declared, message).map(Some),
        }
    }

    /// Whether the message is stored. Ask again once nobody else can claim it: until then, another transaction can
    /// store its failure.
    fn stores(&self, message: &Message<'_>) -> bool {
        self.records.contains(message.message_type, message.id)
    }

    fn new_claim<'m>(&'m self, home: Home, message: &Message<'m>) -> Fast<NewClaim<'m>> {
        NewClaim::sequenced(
            self.db,
            home,
            message.message_type,
            message.id,
            message.may_be_plain,
        )
    }

    fn wait_for_context(&self, sequence: &Sequence, message: &Message<'_>) -> Option<Wait> {
        Wait::begin_if(Kind::Sequence, message.message_type, || {
            self.instances.is_in_flight(sequence, message.context)
        })
    }
}
