//! Claims a new message without waiting for another delivery. Waits and duplicates are left to SQL.

use pgrx::datum::clock_timestamp;

use super::ring::Ring;
use super::store::{Home, stream_name};
use crate::base::insert::Inserter;
use crate::base::spi::Db;
use crate::base::tables::INSTANCE_CLAIMS;
use crate::base::value::value;
use crate::base::{Fast, UseSql, require};

/// A message that has no claim in the ring's older, sealed tables, and no packed claim. If its
/// claim can be in the ring, this transaction has locked `inbox_claim_ring` against rotation, so no
/// such claim can appear.
pub struct NewClaim<'a> {
    db: &'a Db,
    home: Home,
    /// The plain consumer, or the message type.
    name: &'a str,
    id: &'a str,
    /// The ring, and the message's claim name in it. `None` if the claim cannot be in the ring.
    ring: Option<(Ring<'a>, String)>,
    /// Whether a claim of the plain consumer `name` also makes the message a duplicate.
    may_be_plain: bool,
}

impl<'a> NewClaim<'a> {
    pub fn plain(db: &'a Db, consumer: &'a str, id: &'a str) -> Fast<Self> {
        let ring = Ring::enter(db)?;
        require(!ring.is_sealed(consumer, id)?)?;
        Ok(Self {
            db,
            home: Home::Ring,
            name: consumer,
            id,
            ring: Some((ring, consumer.to_owned())),
            may_be_plain: false,
        })
    }

    pub fn sequenced(
        db: &'a Db,
        home: Home,
        name: &'a str,
        id: &'a str,
        may_be_plain: bool,
    ) -> Fast<Self> {
        let ring = match home {
            Home::Instance => None,
            _ => Some((Ring::enter(db)?, stream_name(name))),
        };
        if let Some((ring, stream)) = &ring {
            require(!(ring.is_sealed(stream, id)? || may_be_plain && ring.is_sealed(name, id)?))?;
        }
        Ok(Self {
            db,
            home,
            name,
            id,
            ring,
            may_be_plain,
        })
    }

    /// Whether the current table of the ring has a committed claim. [`Self::insert`] detects such a claim only with
    /// [`Home::Ring`].
    pub fn is_in_current_table(&self) -> bool {
        let ring = self.ring.as_ref();
        ring.is_some_and(|(ring, name)| ring.is_current(name, self.id))
    }

    /// Claims the message as processed. `is_wanted` runs once nobody else can claim the message; if it returns false,
    /// the claim is undone and leaves nothing for other transactions to wait for. The caller has locked the instance,
    /// so the foreign key needs no check.
    pub fn insert(&self, instance: Option<i64>, is_wanted: impl Fn() -> bool) -> Fast<()> {
        let Self { db, name, id, .. } = *self;
        let Some((ring, ring_name)) = self.ring.as_ref().filter(|_| self.home == Home::Ring) else {
            let (instance, now) = (instance.ok_or(UseSql)?, value(clock_timestamp()));
            let claims = Inserter::open(db, &INSTANCE_CLAIMS)?;
            return require(claims.insert([name, id], &[value(instance), now, now], is_wanted));
        };
        // A concurrent delivery of this message without a context claims it under the plain name,
        // and also takes the stream's name. So it has either committed by now, and this check finds
        // it, or it will wait for this claim.
        let is_plain = || self.may_be_plain && ring.is_current(name, id);
        require(ring.insert_new(ring_name, &[id], || !is_plain() && is_wanted()) == 1)
    }
}
