//! Ordering by release conditions.

use super::declared::Sequence;
use super::{Declaration, Inbox, Message, Records};
use crate::base::{Fast, require};
use crate::claims::store::{Home, Sequenced};

/// Claims the message if all types that its condition names are processed. Returns its instance, which is locked.
pub(super) fn receive(
    inbox: &Inbox<'_>,
    declared: &Declaration,
    message: &Message<'_>,
) -> Fast<i64> {
    let Declaration {
        sequence,
        predecessors,
        ..
    } = declared;
    let claim = inbox.new_claim(Home::Instance, message)?;
    let is_next = |instance| {
        predecessors
            .iter()
            .all(|it| inbox.claims.has_processed(instance, it))
    };
    let instance = match inbox.instances.find(sequence, message.context) {
        Some((instance, _)) => {
            require(is_next(instance))?;
            let _wait = inbox.wait_for_context(sequence, message);
            inbox.instances.lock_and_advance(instance, None)?;
            require(is_next(instance))?;
            instance
        }
        None => {
            require(predecessors.is_empty())?;
            let _wait = inbox.wait_for_context(sequence, message);
            inbox.instances.create(sequence, message.context, None)?
        }
    };
    claim.insert(Some(instance), || !inbox.stores(message))?;
    if may_be_complete(&inbox.records, &inbox.claims, sequence, instance) {
        inbox.instances.release_successors(instance);
    }
    Ok(instance)
}

/// Whether SQL may have messages to release, or the instance to close. False if the instance stores no message and
/// still lacks a required type.
pub fn may_be_complete(
    records: &Records<'_>,
    claims: &Sequenced<'_>,
    sequence: &Sequence,
    instance: i64,
) -> bool {
    // The types that are declared last are usually the ones that are missing.
    let mut types = sequence.required_types.iter().rev();
    records.has_any(instance, None) || types.all(|name| claims.has_processed(instance, name))
}
