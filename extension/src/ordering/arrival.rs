//! Ordering by arrival.

use super::{Declaration, Inbox, Message};
use crate::base::{Fast, require};

/// Claims the message if nothing of its context is in line.
pub(super) fn receive(
    inbox: &Inbox<'_>,
    declared: &Declaration,
    message: &Message<'_>,
) -> Fast<()> {
    let Message {
        message_type,
        id,
        context,
        ..
    } = *message;
    let has_line = || inbox.instances.is_open(&declared.sequence, context);
    require(!has_line())?;
    // A failure may have been recorded since. SQL locks the context then, before it claims the message. This transaction must not
    // have the claim any more, because whoever has locked the context may wait for it.
    inbox.claims.claim_if(message_type, id, || {
        !has_line() && !inbox.records.contains(message_type, id)
    })
}
