//! The failed messages that the buttons for many messages do not run, and why.

use crate::{layout::plural, rows::Target};

/// A message that lacks both counts as one without an id.
#[derive(Clone, Copy, Default)]
pub(crate) struct LeftOut {
    pub(crate) without_id: i64,
    pub(crate) without_payload: i64,
}

impl LeftOut {
    pub(crate) fn among(targets: &[Target]) -> Self {
        Self {
            without_id: targets.iter().filter(|it| it.lacks_id).count() as i64,
            without_payload: targets.iter().filter(|it| it.lacks_payload).count() as i64,
        }
    }

    pub(crate) fn total(self) -> i64 {
        self.without_id + self.without_payload
    }

    pub(crate) fn explanation(self) -> Option<String> {
        let reasons = [
            (
                self.without_id,
                "without a usable id, which would run again after a resend, and may run out of order. \
                 Ask the producer to resend with ids before you skip.",
            ),
            (
                self.without_payload,
                "stored without a payload: a worker would get a tombstone, and the real resend would be dropped \
                 as a duplicate. Ask the producer to resend, and do not skip.",
            ),
        ];
        let reasons = reasons.into_iter().filter(|(number, _)| *number > 0);
        reasons
            .map(|(number, reason)| {
                format!(
                    "Bulk retries leave out {} {reason}",
                    plural(number, "message")
                )
            })
            .reduce(|one, other| format!("{one} {other}"))
    }
}
