//! Texts as PostgreSQL can store them.

use std::borrow::Cow;

use serde_json::Value as Json;

/// Returns an id, context or type as the inbox stores it. The server refuses a text with NUL, and
/// replacing that character would make different messages one.
pub(crate) fn identifier(text: &str) -> Cow<'_, str> {
    if text.contains('\0') {
        hexadecimal(text.as_bytes()).into()
    } else {
        text.into()
    }
}

/// Returns the spelling that all clients give to bytes that PostgreSQL refuses as text.
pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    let digits: String = bytes.iter().map(|it| format!("{it:02x}")).collect();
    format!(r"\x{digits}")
}

/// Returns an error's text as the inbox stores it.
pub(crate) fn without_nul(text: &str) -> Cow<'_, str> {
    if text.contains('\0') {
        text.replace('\0', "\u{fffd}").into()
    } else {
        text.into()
    }
}

/// Postgres can store no NUL character. Headers may have one, so it is replaced.
pub(crate) fn headers(value: &Json) -> Option<Cow<'static, str>> {
    if value.is_null() {
        return None;
    }
    let json = value.to_string();
    // An escaped backslash can stand before a `u0000` that means these five letters.
    let parts = json
        .split(r"\\")
        .map(|part| part.replace(r"\u0000", r"\ufffd"));
    Some(parts.collect::<Vec<_>>().join(r"\\").into())
}

/// Escapes what the encoding of a database may lack.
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
