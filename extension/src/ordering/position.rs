//! Ordering by position.

use super::{Declaration, Inbox, Message};
use crate::base::{Fast, require};
use crate::claims::store::Home;

const FIRST: i64 = 1;

/// Claims the message if it has the next position. Returns its instance, which is locked.
pub(super) fn receive(
    inbox: &Inbox<'_>,
    declared: &Declaration,
    message: &Message<'_>,
) -> Fast<i64> {
    let Message {
        message_type,
        context,
        position,
        ..
    } = *message;
    let sequence = &declared.sequence;
    let final_types = &sequence.required_types;
    let home = if sequence.is_stream() {
        Home::Ring
    } else {
        Home::InstanceAfterRing
    };
    let claim = inbox.new_claim(home, message)?;
    // A duplicate must neither create nor lock an instance.
    require(!claim.is_in_current_table())?;
    // An instance with stored messages is left to SQL, because one of them may have this position.
    let is_free = |instance| !inbox.records.has_any(instance, None);
    let instance = match inbox.instances.find(sequence, context) {
        Some((instance, next)) => {
            require(position == next && next.is_some_and(|it| it < i64::MAX) && is_free(instance))?;
            let _wait = inbox.wait_for_context(sequence, message);
            inbox.instances.lock_and_advance(instance, next)?;
            instance
        }
        None => {
            require(position == Some(FIRST))?;
            let _wait = inbox.wait_for_context(sequence, message);
            inbox.instances.create(sequence, context, Some(FIRST + 1))?
        }
    };
    require(is_free(instance))
        .and_then(|()| claim.insert(Some(instance), || !inbox.stores(message)))
        .inspect_err(|_| inbox.instances.step_back(instance))?;
    if final_types.iter().any(|name| name == message_type) {
        inbox.instances.release_successors(instance);
    }
    Ok(instance)
}
