//! The SQL that passes messages to a function, one by one or as a batch.

use std::fmt::Display;

use super::producer::Message;

/// An argument's name for one message and for a batch, its type, and its value.
type Argument = (
    &'static str,
    &'static str,
    &'static str,
    fn(&Message) -> String,
);

const ID: fn(&Message) -> String = |it| literal(Some(&it.id));
const CONTEXT: fn(&Message) -> String = |it| literal(it.context.as_ref());
const PAYLOAD: fn(&Message) -> String = |it| literal(it.payload.as_ref());

const CLAIM: &[Argument] = &[("message_id", "message_ids", "text", ID)];
const RECEIVE: &[Argument] = &[
    ("message_type", "message_types", "text", |it| {
        literal(Some(it.kind))
    }),
    ("idempotence_id", "idempotence_ids", "text", ID),
    ("context_id", "context_ids", "text", CONTEXT),
];
const TAKE: &[Argument] = &[
    ("id", "ids", "text", ID),
    ("context", "contexts", "text", CONTEXT),
    ("type", "types", "text", |it| literal(it.label)),
];
const BYTES: &[Argument] = &[("payload", "payloads", "bytea", PAYLOAD)];
const TEXT: &[Argument] = &[("payload_text", "payload_texts", "text", PAYLOAD)];
const REST: &[Argument] = &[
    ("\"position\"", "positions", "bigint", |it| {
        literal(it.position)
    }),
    ("message_key", "message_keys", "bytea", |it| {
        literal(it.key.as_ref())
    }),
    ("headers", "headers", "jsonb", |it| {
        literal(it.headers.as_ref())
    }),
];

fn literal(value: Option<impl Display>) -> String {
    value.map_or("NULL".to_owned(), |it| format!("'{it}'"))
}

pub struct Call {
    /// claim, receive, take or put.
    pub function: &'static str,
    pub consumer: &'static str,
    pub has_text: bool,
}

impl Call {
    fn list(&self, write: impl Fn(&Argument) -> String) -> String {
        let arguments = match self.function {
            "claim" => CLAIM.to_vec(),
            "receive" => [RECEIVE, BYTES, REST].concat(),
            _ => [TAKE, if self.has_text { TEXT } else { BYTES }, REST].concat(),
        };
        let consumer = (self.function != "receive").then(|| literal(Some(self.consumer)));
        Vec::from_iter(consumer.into_iter().chain(arguments.iter().map(write))).join(", ")
    }

    pub fn arguments(&self, message: &Message) -> String {
        self.list(|(name, _, kind, value)| format!("{name} => {}::{kind}", value(message)))
    }

    /// A statement that returns the result as JSON.
    pub fn single(&self, message: &Message) -> String {
        let (function, arguments) = (self.function, self.arguments(message));
        format!("SELECT to_jsonb(r) FROM inbox_{function}({arguments}) AS r")
    }

    /// The same with the batch function.
    pub fn batch(&self, messages: &[Message]) -> String {
        let arguments = self.list(|(_, name, kind, value)| {
            let values: Vec<String> = messages.iter().map(value).collect();
            let is_optional = ["contexts", "types", "message_keys", "headers"].contains(name);
            match is_optional && values.iter().all(|it| it == "NULL") {
                true => format!("{name} => NULL"),
                false => format!("{name} => ARRAY[{}]::{kind}[]", values.join(",")),
            }
        });
        match self.function {
            "receive" => format!("SELECT to_jsonb(r) FROM inbox_receive_batch({arguments}) AS r"),
            function => {
                format!("SELECT to_jsonb(r) FROM unnest(inbox_{function}_batch({arguments})) AS r")
            }
        }
    }
}
