//! Parses a message's payload. A payload that cannot be parsed is a permanent failure, because no retry would help.

use serde::Deserialize;

use super::{message::Message, verdict::Permanent};

impl Message<'_> {
    /// Parses the payload as JSON. A tombstone counts as `null`.
    ///
    /// ```
    /// # use sequential_inbox_client::Message;
    /// #[derive(serde::Deserialize)]
    /// struct Payment {
    ///     amount: i64,
    /// }
    ///
    /// let message = Message::new("order.paid", "evt-7", br#"{"amount": 10}"#);
    /// assert_eq!(message.parse::<Payment>()?.amount, 10);
    /// # anyhow::Ok(())
    /// ```
    ///
    /// # Errors
    ///
    /// The payload is not a `T`. If a handler returns this error, the message becomes a dead letter. The error [names
    /// the message](Permanent::about), so after a bulk handler, the client need not search the list for it.
    pub fn parse<'de, T: Deserialize<'de>>(&'de self) -> Result<T, Permanent> {
        serde_json::from_slice(self.nullable_payload().unwrap_or(b"null"))
            .map_err(|error| Permanent::new(error).about(self))
    }
}
