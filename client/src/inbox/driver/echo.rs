//! Makes sure that the answer which a driver returns belongs to the statement that was just sent. An *echo* selects a
//! new number, and expects that number back.
//!
//! After a COPY that went wrong, a driver can read each answer one statement late, and would report a COMMIT as a success
//! before the server has run it. sqlx does not count the answer of a COPY that is dropped halfway. tokio-postgres sends a
//! second Sync if the server refuses a COPY at its start, and does not count the answer to that.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::inbox::error::Error;

/// Each echo has a new number. Otherwise the unread answer to an echo whose future was dropped could pass for the
/// answer to the next one.
static NEXT: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Echo(u64);

impl Echo {
    pub(crate) fn new() -> Self {
        Self(NEXT.fetch_add(1, Relaxed))
    }

    pub(crate) fn literal(&self) -> String {
        format!("'inbox {}'", self.0)
    }

    pub(crate) fn sql(&self) -> String {
        format!("SELECT {}", self.literal())
    }

    /// Returns these statements, followed by the echo.
    pub(crate) fn after(&self, sql: &str) -> String {
        format!("{sql}; {}", self.sql())
    }

    pub(crate) fn is_answer(&self, answer: Option<&str>) -> bool {
        answer == Some(&format!("inbox {}", self.0))
    }

    pub(crate) fn expect(&self, answer: Option<String>) -> Result<(), Error> {
        match self.is_answer(answer.as_deref()) {
            true => Ok(()),
            false => Err(Error::database(
                "a COPY of the handler was refused or left unfinished",
            )),
        }
    }
}
