//! A failure as the inbox stores it.

use tokio::time::error::Elapsed;

use crate::error::{Error, HandlerError, Verdict, with_causes};

/// The inbox gets no more characters of an error's text.
const LONGEST_ERROR: usize = 8_000;

/// Why a message was not processed, as the inbox stores it.
pub(crate) struct Failure {
    pub(crate) text: String,
    pub(crate) sqlstate: Option<String>,
    pub(crate) is_permanent: bool,
}

impl Failure {
    pub(crate) fn new(text: &str) -> Self {
        Self {
            text: text.chars().take(LONGEST_ERROR).collect(),
            sqlstate: None,
            is_permanent: false,
        }
    }

    pub(crate) fn of(error: &HandlerError) -> Self {
        let label = if error.is::<Elapsed>() {
            "timeout: "
        } else {
            ""
        };
        Self::new(&format!("{label}{}", with_causes(error)))
    }
}

/// Returns a copy of the failure in this error, if only a new connection can record it.
pub(crate) fn unrecorded(error: &Error) -> Option<HandlerError> {
    let text = |of| Failure::of(of).text.into();
    match error {
        _ if !error.needs_new_connection() => None,
        Error::Handler { source, .. } => Some(match Verdict::of(source) {
            Some(&Verdict::Postponed(delay)) => Verdict::Postponed(delay).into(),
            Some(Verdict::Permanent(_)) => Verdict::Permanent(text(source)).into(),
            None => text(source),
        }),
        // The inbox ignores this failure if the commit has succeeded.
        Error::CommitUnknown(_) => Some(error.to_string().into()),
        _ => None,
    }
}
