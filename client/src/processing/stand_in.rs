//! Keeps large payloads out of the take. The inbox needs a payload only to store its message, and most messages run at
//! once. A take therefore first sends an empty *stand-in*. Unless it then returns true for all its messages, it may have
//! stored a stand-in, so it is rolled back, and repeated with the payloads.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::inbox::{delivery::Delivery, driver::Value};

/// A smaller payload costs less than the round trips that a stand-in can add.
const LARGE: usize = 32 << 10;

fn has_large_payload(deliveries: &[Delivery<'_, '_>]) -> bool {
    let mut payloads = deliveries.iter().filter_map(Delivery::payload);
    payloads.any(|it| it.len() >= LARGE)
}

/// Whether a consumer tries stand-ins. It stops while its takes return false, so that the duplicates after a rewind, or
/// the messages behind a failed one, are not all taken twice.
#[derive(Debug, Default)]
pub(crate) struct StandIns {
    has_missed: AtomicBool,
}

impl StandIns {
    pub(super) fn are_worth_trying(&self, deliveries: &[Delivery<'_, '_>]) -> bool {
        !self.has_missed.load(Relaxed) && has_large_payload(deliveries)
    }

    pub(super) fn after_take(&self, deliveries: &[Delivery<'_, '_>], are_taken: &[bool]) {
        if has_large_payload(deliveries) {
            self.has_missed.store(are_taken.contains(&false), Relaxed);
        }
    }
}

/// Replaces the large byte strings among a take's parameters.
pub(super) fn insert_into(values: &mut [Value<'_>]) {
    let all = values.iter_mut().flat_map(|value| match value {
        Value::Bytes(one) => std::slice::from_mut(one),
        Value::BytesArray(many) => many,
        Value::Text(_) | Value::TextArray(_) => &mut [],
    });
    for bytes in all.flatten().filter(|it| it.len() >= LARGE) {
        *bytes = &[];
    }
}
