//! A message on its way through the processor.

use std::sync::{Arc, atomic::AtomicBool};

use super::{failure::Failure, marks::Marks};
use crate::inbox::{delivery::Delivery, message::Message, protocol::Polled};

#[derive(Debug)]
pub(crate) struct Job<'m> {
    pub(crate) message: Message<'m>,
    is_leased: bool,
    /// Whether the inbox orders the message by its context. It is `false` for a message that is stored without a
    /// context, even if `message` has got one back from its envelope (see `Message::without_envelope`).
    is_ordered: bool,
    /// Why the message cannot be in a batch.
    pub(crate) runs_alone: Option<Alone>,
    /// Whether the connection was lost while its handler ran by itself.
    pub(crate) has_lost_connection: bool,
    /// Whether the last transaction that began with it has met a deadlock or a serialization failure.
    pub(crate) has_conflicted: bool,
    pub(crate) marks: Marks,
    /// Set if the message comes from a broker and may crash the process. It is then stored instead of run (K3). The flag
    /// belongs to its partition, and is cleared when a new message has been stored.
    pub(crate) suspicion: Option<Arc<AtomicBool>>,
}

#[derive(Debug)]
pub(crate) enum Alone {
    /// The message may have crashed a process or the server.
    Suspect,
    /// The message may have made its batch fail.
    Failed,
    /// The message's handler has ended its batch's transaction, and may have committed writes since, so it must not run
    /// again. This failure still has to be recorded.
    Ended(Failure),
}

impl<'m> Job<'m> {
    pub(crate) fn new(message: Message<'m>, is_leased: bool) -> Self {
        Self {
            is_ordered: message.context.is_some(),
            message: if is_leased {
                message.without_envelope()
            } else {
                message
            },
            is_leased,
            runs_alone: None,
            has_lost_connection: false,
            has_conflicted: false,
            marks: Marks::default(),
            suspicion: None,
        }
    }

    pub(crate) fn polled(polled: Polled) -> Self {
        Self {
            runs_alone: polled.is_alone.then_some(Alone::Suspect),
            ..Self::new(polled.message, true)
        }
    }

    pub(crate) fn delivery(&self) -> Delivery<'_, 'm> {
        let mut delivery = Delivery::with(&self.message, self.is_leased);
        delivery.context.take_if(|_| !self.is_ordered);
        delivery.suspicion = self.suspicion.as_deref();
        delivery
    }

    /// Copies what the message borrows, so that another task can have it.
    pub(crate) fn into_owned(self) -> Job<'static> {
        Job {
            message: self.message.into_owned(),
            is_leased: self.is_leased,
            is_ordered: self.is_ordered,
            runs_alone: self.runs_alone,
            has_lost_connection: self.has_lost_connection,
            has_conflicted: self.has_conflicted,
            marks: self.marks,
            suspicion: self.suspicion,
        }
    }

    /// Returns `None` for a message without an id, which has no id in common with another such message.
    pub(crate) fn id(&self) -> Option<&str> {
        Some(&*self.message.id).filter(|it| !it.is_empty())
    }

    /// Returns the context by which the inbox orders the message.
    pub(crate) fn context(&self) -> Option<&str> {
        self.message.context.as_deref().filter(|_| self.is_ordered)
    }

    pub(crate) fn has_ended_its_batch(&self) -> bool {
        matches!(self.runs_alone, Some(Alone::Ended(_)))
    }

    /// Returns whether both jobs belong to the same *run*: the messages of one context, which a poll returns together.
    pub(crate) fn is_in_run_of(&self, other: &Self) -> bool {
        self.is_ordered && other.is_ordered && self.message.context == other.message.context
    }
}
