//! Finds the messages that will have to wait for another transaction, so that `inbox_stat` can count the wait even if SQL does the work.
//!
//! The answer is only a forecast: the other transaction can end, or begin, a moment later.

use std::cell::OnceCell;

use super::Inbox;
use super::declared::Sequence;
use crate::base::Fast;
use crate::claims::store::Arbiter;

/// Predicts waits for the messages of one consumer. Opens only tables that SQL would lock for them anyway.
pub struct Forecast<'a> {
    inbox: &'a Inbox<'a>,
    sequence: Option<&'a Sequence>,
    /// False for `inbox_put`, which does not wait for the handler of another message in the context.
    waits_for_context: bool,
    plain: OnceCell<Fast<Arbiter<'a>>>,
    sequenced: OnceCell<Fast<Arbiter<'a>>>,
}

impl<'a> Forecast<'a> {
    pub fn new(
        inbox: &'a Inbox<'a>,
        sequence: Option<&'a Sequence>,
        waits_for_context: bool,
    ) -> Self {
        Self {
            inbox,
            sequence,
            waits_for_context,
            plain: OnceCell::new(),
            sequenced: OnceCell::new(),
        }
    }

    /// `name` is the type of a message with a context, and otherwise its consumer.
    pub fn will_wait(&self, name: &str, id: &str, context: Option<&str>) -> bool {
        let Inbox {
            db,
            instances,
            records,
            ..
        } = self.inbox;
        match (context, self.sequence) {
            (None, _) => {
                let claims = self.plain.get_or_init(|| Arbiter::of_plain_consumer(db));
                claims
                    .as_ref()
                    .is_ok_and(|claims| claims.is_in_flight(name, id))
                    || records.is_in_flight(name, id)
            }
            (Some(context), Some(sequence)) => {
                let open = || Arbiter::of_sequence(db, sequence.is_stream());
                self.sequenced
                    .get_or_init(open)
                    .as_ref()
                    .is_ok_and(|claims| {
                        // A duplicate does not lock the instance, and so does not wait for it.
                        let is_processed =
                            || claims.contains(name, id) && !records.contains(name, id);
                        claims.is_in_flight(name, id)
                            || self.waits_for_context
                                && instances.is_in_flight(sequence, context)
                                && !is_processed()
                    })
            }
            (Some(_), None) => false,
        }
    }
}
