//! Texts as PostgreSQL can store them.

use std::borrow::Cow;

use serde_json::Value as Json;

/// Returns an id, context or type as the inbox stores it. The server refuses a text with NUL, so such a text is written
/// in hexadecimal. Merely replacing the NUL could give two different messages the same id (W13).
pub(crate) fn identifier(text: &str) -> Cow<'_, str> {
    if text.contains('\0') {
        hexadecimal(text.as_bytes()).into()
    } else {
        text.into()
    }
}

/// Returns the spelling that all clients give to bytes that PostgreSQL refuses as text.
pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    format!(r"\x{}", hex::encode(bytes))
}

/// Returns an error's text as the inbox stores it.
pub(crate) fn without_nul(text: &str) -> Cow<'_, str> {
    if text.contains('\0') {
        text.replace('\0', "\u{fffd}").into()
    } else {
        text.into()
    }
}

/// Returns the headers as JSON text, or `None` if there are none. PostgreSQL cannot store NUL, so it becomes U+FFFD.
pub(crate) fn headers(value: &Json) -> Option<Cow<'static, str>> {
    if value.is_null() {
        return None;
    }
    let json = value.to_string();
    if !json.contains(r"\u0000") {
        return Some(json.into());
    }
    // In JSON, `\\u0000` is an escaped backslash and five ordinary characters, and no NUL. Splitting at the escaped
    // backslashes first leaves it alone.
    let parts = json
        .split(r"\\")
        .map(|part| part.replace(r"\u0000", r"\ufffd"));
    Some(parts.collect::<Vec<_>>().join(r"\\").into())
}

/// Escapes all characters but ASCII, for a database whose encoding may lack them.
pub(crate) fn as_ascii(text: &str) -> String {
    let escape = |it: char| {
        if it.is_ascii() {
            it.to_string()
        } else {
            it.escape_unicode().to_string()
        }
    };
    text.chars().map(escape).collect()
}
