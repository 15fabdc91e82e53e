//! Awkward ids, keys and headers. The test of each example service sends all that its broker can
//! carry, so a case that was found with one broker covers the others.

use std::borrow::Cow;

use Value::{Bytes, Null, Number};

/// A key, or the value of a header.
#[derive(Clone, Copy, Debug)]
pub enum Value {
    /// Text or binary data.
    Bytes(&'static [u8]),
    /// An integer.
    Number(i32),
    /// It is present, but has no value.
    Null,
}

impl Value {
    /// Returns it for a broker that has only bytes.
    pub fn bytes(self) -> Option<Cow<'static, [u8]>> {
        match self {
            Bytes(bytes) => Some(bytes.into()),
            Number(number) => Some(number.to_string().into_bytes().into()),
            Null => None,
        }
    }
}

/// A message. All must be sent with the same payload.
#[derive(Clone, Debug, Default)]
pub struct Input {
    /// The producer's id. If the broker can repeat a header, the last one counts.
    pub ids: Vec<&'static [u8]>,
    /// What becomes the context.
    pub key: Option<Value>,
    /// Headers that mean nothing to the service.
    pub headers: Vec<(&'static str, Value)>,
    /// The handler's `id: context`. Without an effect, it must become a dead letter of its own.
    pub effect: Option<String>,
}

/// The first half of an emoji in UTF-16, `\ud83d`, with the bytes that UTF-8 would give it.
pub const CUT_EMOJI: &[u8] = b"\xed\xa0\xbd";

/// An id, and the handler's spelling of it.
const IDS: &[(&[u8], &str)] = &[
    (b"a\xfe", r"\x61fe"),
    (b"a\xff", r"\x61ff"),
    (b"a\0b", r"\x610062"),
    (CUT_EMOJI, r"\xeda0bd"),
    ("größe 📦".as_bytes(), "größe 📦"),
    (br#"'a' "b" \c"#, r#"'a' "b" \c"#),
    (b"0", "0"),
];

/// An id, its key, and the context, which is empty if there is none.
const KEYS: &[(&str, Option<Value>, &str)] = &[
    ("no key", None, ""),
    ("null key", Some(Null), ""),
    ("empty key", Some(Bytes(b"")), ""),
    ("text key", Some(Bytes("zoë".as_bytes())), "zoë"),
    ("numeric key", Some(Number(0)), "0"),
    ("binary key", Some(Bytes(b"\xff")), r"\xff"),
    ("key with NUL", Some(Bytes(b"\0\x01")), r"\x0001"),
    ("cut key", Some(Bytes(CUT_EMOJI)), r"\xeda0bd"),
];

/// An id, and a header's name and value.
const HEADERS: &[(&str, &str, Value)] = &[
    ("null header", "note", Null),
    ("header 1", "note", Number(1)),
    ("header 2", "note", Number(2)),
    ("header 3", "note", Number(3)),
    ("header 4", "note", Number(4)),
    ("header 5", "note", Number(5)),
    ("header fe", "note", Bytes(b"\xfe")),
    ("header ff", "note", Bytes(b"\xff")),
    ("header with NUL", "note", Bytes(b"a\0b")),
    ("cut header", "note", Bytes(CUT_EMOJI)),
    ("Status paid", "Status", Bytes(b"paid")),
    ("status paid", "status", Bytes(b"paid")),
    ("Status 404", "Status", Number(404)),
    ("type of Spring", "__TypeId__", Bytes(b"gone.Type")),
];

/// Returns the messages to send. Those with an effect come twice.
pub fn inputs() -> Vec<Input> {
    let plain = |id: &'static str, context: &str| Input {
        ids: vec![id.as_bytes()],
        effect: Some(format!("{id}: {context}")),
        ..Input::default()
    };
    let ids = IDS.iter().map(|&(id, text)| Input {
        ids: vec![id],
        ..plain(text, "")
    });
    // A producer copies the headers of the message that caused its events, and appends each event's own id.
    let copied = ["effect 1", "effect 2"].map(|id| Input {
        ids: vec![b"cause", id.as_bytes()],
        ..plain(id, "")
    });
    let keys = KEYS.iter().map(|&(id, key, context)| Input {
        key,
        ..plain(id, context)
    });
    let headers = HEADERS.iter().map(|&(id, name, value)| Input {
        headers: vec![(name, value)],
        ..plain(id, "")
    });
    // These differ only in a header, so a service that drops or blurs one loses a message.
    let without_id = HEADERS.iter().map(|&(_, name, value)| Input {
        headers: vec![(name, value)],
        ..Input::default()
    });
    let empty_id = Input {
        ids: vec![b""],
        ..Input::default()
    };
    let valid = ids.chain(copied).chain(keys).chain(headers);
    let invalid = without_id.chain([empty_id]);
    valid.clone().chain(invalid).chain(valid).collect()
}

/// Returns the effects that these messages must have, sorted by their bytes.
pub fn effects(sent: &[Input]) -> Vec<String> {
    let mut effects: Vec<_> = sent.iter().filter_map(|it| it.effect.clone()).collect();
    effects.sort();
    effects.dedup();
    effects
}

/// Returns how many dead letters these messages must leave.
pub fn dead_letters(sent: &[Input]) -> i64 {
    sent.iter().map(|it| i64::from(it.effect.is_none())).sum()
}
