//! Makes a message of a Kafka record, as the clients for the other languages do.

use std::{
    borrow::Cow,
    error::Error as StdError,
    num::{ParseFloatError, ParseIntError},
    panic::{AssertUnwindSafe, catch_unwind},
    str::Utf8Error,
    string::FromUtf8Error,
    time::Duration,
};

use futures_util::FutureExt;
use rdkafka::message::{BorrowedMessage, Headers, Message as _};
use serde_json::{Map, Value};
use tracing::warn;

use crate::{
    consumer::dispatch::PAUSE,
    error::{HandlerError, chain},
    message::Message,
    verdict::Verdict,
};

/// Makes a message of the record, and lets the user's `identify` set its id, context, type and position. If `identify`
/// fails for another reason than bad content, returns the delay after which the caller must try again.
pub(super) async fn identified<'r>(
    record: &'r BorrowedMessage<'_>,
    identify: &impl AsyncFn(&mut Message<'_>) -> Result<(), HandlerError>,
    consumer: &str,
) -> Result<Message<'r>, Duration> {
    let mut message = read(record);
    let mut changed = message.clone();
    let result = AssertUnwindSafe(async { identify(&mut changed).await }).catch_unwind();
    match result
        .await
        .unwrap_or_else(|_| Err("it has panicked".into()))
    {
        Ok(()) => {
            (message.id, message.context) = (changed.id, changed.context);
            (message.message_type, message.position) = (changed.message_type, changed.position);
            if message.id.is_empty() {
                warn!(
                    consumer,
                    record = place(record),
                    "the record has no id: check its header `id`, or identify"
                );
            }
        }
        Err(error) => {
            let kind = bad_content(&error).ok_or_else(|| delay_after(&error, record))?;
            warn!(
                consumer,
                record = place(record),
                error = kind,
                "identify has refused the record"
            );
            // The inbox stores a message without an id as a dead letter, and recognizes it by its content and headers.
            // The header therefore gets only the kind of the error. The error's text could vary, and each redelivery
            // would then leave another dead letter.
            (message.id, message.context, message.message_type) = Default::default();
            message.headers["identity_error"] = kind.into();
        }
    }
    Ok(message)
}

fn read<'r>(record: &'r BorrowedMessage<'_>) -> Message<'r> {
    let mut headers = headers(record);
    headers.insert("kafka_record".into(), place(record).into());
    let id = headers.get("id").and_then(Value::as_str);
    let id = id.unwrap_or_default().to_owned();
    let mut message = Message::new(record.topic(), id, record.payload().unwrap_or_default());
    message.is_tombstone = record.payload().is_none();
    message.key = record.key().map(Cow::Borrowed);
    let key = record.key().filter(|it| !it.is_empty());
    message.context = key.map(Message::text_of);
    message.headers(headers.into())
}

/// Returns the record's headers. Of two headers with one name, the last counts. A header whose name is not UTF-8 is
/// left out: rdkafka panics when it reads one, and that record would stop the service after each restart.
fn headers(record: &BorrowedMessage<'_>) -> Map<String, Value> {
    let Some(all) = record.headers() else {
        return Map::new();
    };
    (0..all.count())
        .filter_map(|index| catch_unwind(AssertUnwindSafe(|| all.try_get(index))).ok()?)
        .map(|it| (it.key.into(), it.value.map(Message::text_of).into()))
        .collect()
}

pub(super) fn place(record: &BorrowedMessage<'_>) -> String {
    let (topic, partition, offset) = (record.topic(), record.partition(), record.offset());
    format!("{topic}-{partition}@{offset}")
}

/// If this error of `identify` means that the record's content is bad, so that no repeat can help, returns the name of
/// its kind. A parser's error counts only if it is the outermost one. As the cause of another error, it may be about
/// something else, such as a schema registry's answer.
fn bad_content(error: &HandlerError) -> Option<&'static str> {
    if let Some(Verdict::Permanent { .. }) = Verdict::of(error) {
        return Some("Permanent");
    }
    let error: &(dyn StdError + 'static) = &**error;
    let json = error.downcast_ref::<serde_json::Error>();
    let kinds = [
        ("serde_json::Error", json.is_some_and(|it| !it.is_io())),
        ("Utf8Error", error.is::<Utf8Error>()),
        ("FromUtf8Error", error.is::<FromUtf8Error>()),
        ("ParseIntError", error.is::<ParseIntError>()),
        ("ParseFloatError", error.is::<ParseFloatError>()),
    ];
    kinds.into_iter().find_map(|(kind, is)| is.then_some(kind))
}

/// Logs a failure of `identify`, and returns how long to wait before the next try. The log omits the error's text,
/// which can quote the payload.
fn delay_after(error: &HandlerError, record: &BorrowedMessage<'_>) -> Duration {
    let io_error = chain(&**error).find_map(|it| it.downcast_ref::<std::io::Error>());
    warn!(
        record = place(record),
        io_error = io_error.map(|it| it.kind().to_string()),
        "identify has failed, and the record will be repeated"
    );
    match Verdict::of(error) {
        Some(Verdict::Postponed { delay, .. }) => *delay,
        _ => PAUSE,
    }
}
