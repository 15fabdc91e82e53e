//! Says what to do about an error that points to a wrong configuration. The log gets these fixed texts instead of the
//! server's message, which can quote a payload.

/// Returns the advice for an SQLSTATE. The clients for the other languages have the same list.
pub(super) fn advice_for(sqlstate: &str) -> Option<&'static str> {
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
