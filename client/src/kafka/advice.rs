//! Says what to do about an error that points to a wrong configuration. The log gets these fixed texts instead of the
//! server's message, which can quote a payload.

use tracing::warn;

use crate::{inbox::error::Error, processing::policy::Policy};

pub(super) fn warn_of_repeat(policy: &Policy, error: &Error) {
    let (consumer, sqlstate) = (&*policy.name, error.sqlstate());
    // Only the server's texts can quote a payload.
    let reason = sqlstate.is_none().then(|| error.to_string());
    let advice = sqlstate.and_then(advice_for);
    warn!(
        consumer,
        sqlstate, reason, advice, "the records will be repeated"
    );
}

/// Returns the advice for an SQLSTATE. The clients for the other languages have the same list.
fn advice_for(sqlstate: &str) -> Option<&'static str> {
    Some(match sqlstate {
        "22023" => {
            "check whether the message's type, by default its topic, belongs to another sequence"
        }
        "3F000" | "42883" | "42P01" => "install or upgrade the inbox, or correct its schema",
        "42501" => "call inbox_grant(role, 'consumer'), and check CONNECT and row-level security",
        "55000" => "see the hint in the server's log",
        "25006" => "connect to a primary that accepts writes",
        "28000" | "28P01" | "3D000" => "check the database's name, the role and its password",
        _ => return None,
    })
}
