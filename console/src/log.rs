//! The trace of each action: one line of JSON on standard error.

use std::io::{Write, stderr};

use serde::Serialize;

use crate::{database::Session, filter::Filter, queries::PAGE};

/// How many ids a line has. A page cannot select more messages.
const IDS: usize = PAGE;

/// Positions that were skipped.
#[derive(Serialize)]
pub(crate) struct Gap {
    pub(crate) sequence: String,
    pub(crate) context: String,
    pub(crate) first_position: i64,
    pub(crate) last_position: i64,
}

/// Writes its line when it is dropped, so that an action is also logged if the browser goes away
/// in the middle of it.
#[derive(Serialize)]
pub(crate) struct Entry<'a> {
    time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    session: String,
    action: &'a str,
    filter: &'a Filter,
    targets: usize,
    ids: Vec<i64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) gaps: Vec<Gap>,
    result: String,
}

impl<'a> Entry<'a> {
    pub(crate) fn new(session: &Session, action: &'a str, filter: &'a Filter, ids: &[i64]) -> Self {
        Self {
            time: session.date.clone(),
            user: session.user.clone(),
            session: session.name.clone(),
            action,
            filter,
            targets: ids.len(),
            ids: ids.iter().copied().take(IDS).collect(),
            gaps: Vec::new(),
            result: "Interrupted. Some targets may have been changed.".to_owned(),
        }
    }

    /// Logs what has happened, and returns it.
    pub(crate) fn end(mut self, result: String) -> String {
        self.result.clone_from(&result);
        result
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        // A closed log must not keep an operator from repairing the inbox.
        if let Ok(line) = serde_json::to_string(self) {
            let _ = writeln!(stderr(), "{line}");
        }
    }
}
