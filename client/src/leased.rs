//! A stored message on which this process has a lease.

use crate::{delivery::Delivery, inbox::protocol::Polled, message::Message};

#[derive(Debug)]
pub(crate) struct Leased {
    pub(crate) message: Message<'static>,
    /// `false` for a plain message, even if its envelope has a context.
    is_ordered: bool,
    /// Whether it needs a transaction of its own.
    pub(crate) is_single: bool,
}

impl Leased {
    pub(crate) fn new(polled: Polled) -> Self {
        Self {
            is_ordered: polled.message.context.is_some(),
            message: polled.message.without_envelope(),
            is_single: polled.is_alone,
        }
    }

    pub(crate) fn delivery(&self) -> Delivery<'_, 'static> {
        let mut delivery = Delivery::leased(&self.message);
        delivery.context.take_if(|_| !self.is_ordered);
        delivery
    }

    /// A poll returns the messages of a context together, as a *run*. Giving back the first one that
    /// is left gives back the whole run.
    pub(crate) fn has_context_of(&self, other: &Self) -> bool {
        self.is_ordered && other.is_ordered && self.message.context == other.message.context
    }
}
