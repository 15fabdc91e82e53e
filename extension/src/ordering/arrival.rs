//! Ordering by arrival.

use super::{Declaration, Inbox, Message};
use crate::base::{Fast, require};
use crate::claims::store::Home;

/// Claims the message if nothing of its context is in line.
pub(super) fn receive(
    inbox: &Inbox<'_>,
    declared: &Declaration,
    message: &Message<'_>,
) -> Fast<()> {
    let state = || inbox.instances.state(&declared.sequence, message.context);
    // Whoever gives an INCOMING message its place opens the instance. That can commit between the first two look-ups, hence the third.
    let has_line = || {
        state().is_some_and(|(instance, is_open)| {
            is_open
                || inbox.records.has_any(instance, Some("INCOMING"))
                || state() != Some((instance, false))
        })
    };
    require(!has_line())?;
    // A failure may have been recorded since. SQL locks the context then, before it claims the message. This transaction must not
    // have the claim any more, because whoever has locked the context may wait for it.
    let claim = inbox.new_claim(Home::Ring, message)?;
    claim.insert(None, || !has_line() && !inbox.stores(message))
}
