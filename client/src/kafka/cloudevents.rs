//! Reads CloudEvents 1.0 from Kafka's records, in binary and in structured mode. This needs the feature `kafka`.
//!
//! ```no_run
//! # use sequential_inbox_client::{Message, cloudevents, kafka::{ClientConfig, Kafka}};
//! # fn example(message: &Message<'_>) -> anyhow::Result<()> {
//! let kafka = Kafka::new(&ClientConfig::new(), ["orders"]).identify(cloudevents::identify);
//!
//! // In the handler:
//! let event = cloudevents::read(message)?;
//! let (time, products) = (event.attributes.get("time"), event.parse::<Vec<u32>>()?);
//! # Ok(())
//! # }
//! ```

use std::{borrow::Cow, collections::BTreeMap, fmt};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, de::Error as _};
use serde_json::{Error, value::RawValue};

use crate::inbox::{error::HandlerError, message::Message, verdict::Permanent};

/// A content type that begins like this means structured mode.
const STRUCTURED: &str = "application/cloudevents";
const JSON_FORMAT: &str = "application/cloudevents+json";

/// In binary mode, the name of an attribute's header begins with this.
const PREFIX: &str = "ce_";

const REQUIRED: [&str; 4] = ["specversion", "source", "id", "type"];

type Attributes = BTreeMap<String, String>;
type Data<'m> = Option<Cow<'m, [u8]>>;

/// A CloudEvent. It is the same in both modes. `Debug` shows only its message's identity.
pub struct Event<'m> {
    /// All attributes as text, by their names. `specversion`, `source`, `id` and `type` are always present.
    pub attributes: BTreeMap<String, String>,
    /// The bytes of the data, or `None` if the event has none. `data_base64` is decoded.
    pub data: Option<Cow<'m, [u8]>>,
    message: &'m Message<'m>,
}

impl Event<'_> {
    /// Parses the data as JSON. Missing data counts as `null`.
    ///
    /// # Errors
    ///
    /// The data is not a `T`. The error acts like that of [`Message::parse`].
    pub fn parse<'de, T: Deserialize<'de>>(&'de self) -> Result<T, Permanent> {
        serde_json::from_slice(self.data.as_deref().unwrap_or(b"null"))
            .map_err(|error| Permanent::new(error).about(self.message))
    }
}

impl fmt::Debug for Event<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Event")
            .field("message", self.message)
            .finish_non_exhaustive()
    }
}

/// A function for [`Kafka::identify`](crate::kafka::Kafka::identify). The message's id becomes the event's source and
/// id, joined by a space, and its type becomes the event's type. The context stays the Kafka key.
///
/// # Errors
///
/// Those of [`read`]. The record then becomes a dead letter.
pub async fn identify(message: &mut Message<'_>) -> Result<(), HandlerError> {
    let mut attributes = read(message)?.attributes;
    let mut take = |name| attributes.remove(name).unwrap_or_default();
    // A source is a URI, which has no space. If it has one anyway, two events must still not get the same id.
    message.id = format!("{} {}", take("source").replace(' ', "%20"), take("id")).into();
    message.message_type = take("type").into();
    Ok(())
}

/// Returns the attributes and the data of the event in a message.
///
/// # Errors
///
/// The message is not a CloudEvent 1.0, or is in another format than JSON. The error says what is lacking, and quotes
/// no data. It acts like that of [`Message::parse`].
pub fn read<'m>(message: &'m Message<'_>) -> Result<Event<'m>, Permanent> {
    let content_type = headers(message).filter(|it| it.0 == "content-type").last();
    let content_type = content_type.map(|it| it.1);
    let parts = match content_type.map(media_type) {
        Some(it) if it == JSON_FORMAT => read_structured(&message.payload),
        Some(it) if it.starts_with(STRUCTURED) => Err(Error::custom(format_args!(
            "a structured CloudEvent must have the content-type {JSON_FORMAT}"
        ))),
        _ => read_binary(message, content_type),
    };
    let (attributes, data) = parts.map_err(|error| Permanent::new(error).about(message))?;
    Ok(Event {
        attributes,
        data,
        message,
    })
}

/// Returns the headers that have a value, with their names in lower case.
fn headers<'m>(message: &'m Message<'_>) -> impl Iterator<Item = (String, &'m str)> {
    let all = message.headers.as_object().into_iter().flatten();
    all.filter_map(|(name, value)| Some((name.to_ascii_lowercase(), value.as_str()?)))
}

/// Returns a content type in lower case, and without its parameters.
fn media_type(content_type: &str) -> String {
    let name = content_type.split(';').next().unwrap_or_default();
    name.trim().to_ascii_lowercase()
}

fn read_binary<'m>(
    message: &'m Message<'_>,
    content_type: Option<&str>,
) -> Result<(Attributes, Data<'m>), Error> {
    let mut attributes: Attributes = headers(message)
        .filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?.into(), value.into())))
        .collect();
    if !attributes.contains_key("specversion") {
        return Err(Error::custom(format_args!(
            "the record is not a CloudEvent: it has neither the header {PREFIX}specversion nor the content-type \
             {JSON_FORMAT}"
        )));
    }
    check_required(&attributes, &format!("header {PREFIX}"))?;
    attributes.extend(content_type.map(|it| ("datacontenttype".into(), it.into())));
    Ok((attributes, message.nullable_payload().map(Cow::Borrowed)))
}

/// The members stay raw JSON, so that the numbers in the data keep their digits.
fn read_structured(payload: &[u8]) -> Result<(Attributes, Data<'_>), Error> {
    // serde_json's own text can quote the payload.
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(payload)
        .map_err(|_| Error::custom("a structured CloudEvent must be a JSON object"))?;
    let data = members.remove("data");
    members.retain(|_, it| !is_null(it));
    let encoded = members.remove("data_base64");

    let mut attributes = Attributes::new();
    for (name, value) in members {
        let text = attribute_text(&name, value)?;
        attributes.insert(name, text);
    }
    check_required(&attributes, "attribute ")?;

    let data = match (data, encoded) {
        (Some(data), Some(_)) if !is_null(data) => {
            return Err(Error::custom(
                "the CloudEvent has both data and data_base64",
            ));
        }
        (_, Some(encoded)) => Some(decode(encoded)?.into()),
        (Some(data), None) => bytes_of(data, attributes.get("datacontenttype"))?,
        (None, None) => None,
    };
    Ok((attributes, data))
}

/// Only an optional attribute can be a number or a boolean.
fn attribute_text(name: &str, value: &RawValue) -> Result<String, Error> {
    match string_in(value) {
        Some(text) => Ok(text),
        None if REQUIRED.contains(&name) || value.get().starts_with(['{', '[', '"']) => {
            Err(Error::custom(format_args!(
                "the CloudEvent's attribute {name} is not a string"
            )))
        }
        None => Ok(value.get().into()),
    }
}

/// `label` goes before the name of a missing attribute.
fn check_required(attributes: &Attributes, label: &str) -> Result<(), Error> {
    let is_missing = |name: &&str| attributes.get(*name).is_none_or(String::is_empty);
    if let Some(name) = REQUIRED.into_iter().find(is_missing) {
        return Err(Error::custom(format_args!(
            "the CloudEvent lacks the {label}{name}"
        )));
    }
    if attributes.get("specversion").is_some_and(|it| it != "1.0") {
        return Err(Error::custom("the CloudEvent's specversion is not 1.0"));
    }
    Ok(())
}

fn decode(encoded: &RawValue) -> Result<Vec<u8>, Error> {
    let bytes = string_in(encoded).and_then(|it| STANDARD.decode(it).ok());
    bytes.ok_or_else(|| Error::custom("the CloudEvent's data_base64 is not base64"))
}

/// Returns the bytes that binary mode would have for this data. Without a content type, the data is JSON.
fn bytes_of<'m>(data: &'m RawValue, content_type: Option<&String>) -> Result<Data<'m>, Error> {
    let media_type = content_type.map(|it| media_type(it));
    if media_type.is_none_or(|it| it.ends_with("/json") || it.ends_with("+json")) {
        return Ok(Some(data.get().as_bytes().into()));
    }
    match string_in(data) {
        Some(text) => Ok(Some(text.into_bytes().into())),
        None if is_null(data) => Ok(None),
        None => Err(Error::custom(
            "the CloudEvent's data must be a string, because its datacontenttype is not JSON",
        )),
    }
}

fn string_in(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

fn is_null(value: &RawValue) -> bool {
    value.get() == "null"
}
