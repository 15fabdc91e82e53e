//! Ordering by arrival.

use super::{Declaration, Inbox, Message};
use crate::base::{Fast, require};
use crate::claims::store::Home;

/// Claims the message if its context has no line, that is, no stored messages that it must wait
/// for.
pub(super) fn receive(
    inbox: &Inbox<'_>,
    declared: &Declaration,
    message: &Message<'_>,
) -> Fast<()> {
    let state = || inbox.instances.state(&declared.sequence, message.context);
    // A context has a line if its instance is open, or has an INCOMING message: one that was stored
    // without the instance's lock. Another transaction may turn that message into a READY one, and
    // open the instance. If that commits between the first two lookups, both miss the message, so
    // the state is read again.
    let has_line = || {
        state().is_some_and(|(instance, is_open)| {
            is_open
                || inbox.records.has_any(instance, Some("INCOMING"))
                || state() != Some((instance, false))
        })
    };
    require(!has_line())?;
    // Check again during the insert, because a failure may have been recorded since. SQL then takes over and locks the
    // context. Our claim must be gone by then, or we could deadlock with a holder of that lock who waits for the claim.
    let claim = inbox.new_claim(Home::Ring, message)?;
    claim.insert(None, || !has_line() && !inbox.stores(message))
}
