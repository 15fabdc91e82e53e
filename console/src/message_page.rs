//! The page of a message.

use std::slice;

use axum::{
    Extension, Form,
    extract::{Path, Query},
    http::{Method, StatusCode},
};
use httpdate::fmt_http_date;
use maud::{Html, html};
use serde::{Deserialize, Serialize};

use crate::{
    database::{Console, Session},
    filter::Filter,
    layout::{Fields, Instead, Page, address, page, plural, time},
    pause::banners,
    rows::Message,
    submit::act,
    table::{message_table, of_sequence},
    trials::Trials,
};

/// A long text in which line breaks count. Only its first lines are visible at first.
fn text(text: &str) -> Html {
    const LINES: usize = 6;
    const CHARACTERS: usize = 1000;
    let lines = text.match_indices('\n').nth(LINES - 1).map(|it| it.0 + 1);
    let characters = text.char_indices().nth(CHARACTERS).map(|it| it.0);
    let (start, rest) = text.split_at(
        [lines, characters]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(text.len()),
    );
    html! {
        pre { (start) }
        @if !rest.is_empty() {
            details { summary { "Show more" } pre { (rest) } }
        }
    }
}

/// Says how to see the payload of a message, if it is hidden.
fn payload_hint(session: &Session) -> Html {
    let option = html! { "start the console with " code { "--show-payloads" } };
    let role = "connect with a role that has operator access";
    html! {
        @match (session.wants_payloads, session.may_read_payloads) {
            (true, true) => {},
            (true, false) => p { "To see its payload, " (role) "." },
            (false, true) => p { "To see its payload, " (option) "." },
            (false, false) => p { "To see its payload, " (option) ", and " (role) "." },
        }
    }
}

/// What the page keeps in its URL. The inbox deletes the row of a message when it takes effect, and after that
/// only these can tell what has become of it.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Identity {
    #[serde(rename = "type")]
    message_type: String,
    id: String,
    /// Its sequence, if another one has the same type.
    sequence: Option<String>,
    /// The id of its sequence instance.
    context: Option<i64>,
}

impl Identity {
    fn of(message: &Message) -> Self {
        Self {
            message_type: message.message_type.clone(),
            id: message.idempotence_id.clone(),
            sequence: message.sharer.clone(),
            context: message.sequence_instance_id,
        }
    }
}

/// Says who has skipped a message, when and why, as far as the role may know.
fn skip_record(message: &Message) -> Html {
    html! {
        p.answer {
            "This message was skipped"
            @if let Some(user) = &message.skipped_by { " by " strong { bdi { (user) } } }
            @if let Some(at) = message.time { " on " (fmt_http_date(at)) }
            @if message.has_payload { ". Its payload is kept." } @else { ". Its payload is not stored." }
        }
        @if let Some(reason) = &message.skip_reason { p.reason { "Reason: " bdi { (reason) } } }
    }
}

async fn errors(session: &Session, id: i64, attempts: i32) -> Page {
    let errors = session.message_errors(id).await?;
    Ok(html! {
        @if !session.may_read_errors && attempts > 0 {
            p { "It has had " (plural(attempts.into(), "failure")) ". Only a role with operator access can read the errors." }
        }
        @if !errors.is_empty() {
            h2 { "Errors" @if attempts > 1 { small { " of " (plural(attempts.into(), "failure")) ", newest first" } } }
            @if !session.wants_payloads {
                p {
                    "An error can quote the payload, so this is only its headline. To see all of it, start the console with "
                    code { "--show-payloads" } "."
                }
            }
            ol.errors {
                @for error in &errors {
                    li {
                        @if let Some(at) = error.time { small { (time(Some(at))) " ago" } }
                        (text(error.error.as_deref().unwrap_or("no error text")))
                        @if error.is_cut { a href={ "/messages/" (id) "/error" } { "Full text" } }
                    }
                }
            }
        }
    })
}

/// A message that has a row.
async fn stored(session: &Session, id: i64, message: &Message) -> Page {
    let is_skipped = message.status == "skipped";
    Ok(html! {
        @if is_skipped { (skip_record(message)) } @else { (banners(session, &message.name).await?) }
        @if message.is_poison {
            div.banner.dead {
                p {
                    strong { "This message has crashed a process." }
                    " A worker had only this message, and neither finished it nor recorded a failure."
                    " A retry will probably crash the next worker, so fix the handler or replace the payload first."
                }
            }
        }
        (message_table(session, slice::from_ref(message)).await?)
        @if message.has_payload { (payload_hint(session)) }
        (errors(session, id, message.attempts).await?)
    })
}

/// A message whose row is gone. It has a claim or, if it has failed again after a resend, a new row.
async fn gone(session: &Session, identity: &Identity) -> Page {
    let mut found = session.messages_by_id(&identity.id).await?;
    found.retain(|it| {
        it.message_type == identity.message_type
            && (identity.sequence.is_none() || it.sharer == identity.sequence)
    });
    let context = match identity.context {
        Some(id) => session.context(id).await?,
        None => None,
    };
    Ok(html! {
        p.answer {
            @match found.first().map(|it| it.status.as_str()) {
                Some("processed" | "claimed") => "This message was processed.",
                Some("skipped") => "This message was skipped.",
                Some(_) => "This message was delivered again, and has a new page.",
                None => "The inbox no longer knows this message.",
            }
            @if let Some(context) = &context {
                " Its context is " a href={ "/contexts/" (context.id) } { bdi { (context.context_id) } } "."
            }
        }
        @if !found.is_empty() { (message_table(session, &found).await?) }
    })
}

pub(crate) async fn message(
    Extension(console): Extension<Console>,
    Extension(trials): Extension<Trials>,
    method: Method,
    Path(id): Path<i64>,
    Query(identity): Query<Identity>,
    Form(form): Fields,
) -> Page {
    let mut session = console.open().await?;
    let mut message = session.listed_messages(&[id]).await?.pop();
    let identity = message.as_ref().map_or(identity, Identity::of);
    let notice = act(&mut session, &trials, method, &form, &Filter::default()).await?;
    if !notice.is_empty() {
        message = session.listed_messages(&[id]).await?.pop();
    }
    if identity.id.is_empty() {
        let reason = "No stored message has this number. If it was processed, search for its id.";
        return Err(Instead::error(StatusCode::NOT_FOUND, reason));
    }
    let content = html! {
        (address(&format!("/messages/{id}?{}", serde_urlencoded::to_string(&identity).unwrap_or_default())))
        h1 { bdi { (identity.message_type) } " " small { bdi { (identity.id) } (of_sequence(identity.sequence.as_deref())) } }
        @match &message {
            Some(message) => (stored(&session, id, message).await?),
            None => (gone(&session, &identity).await?),
        }
    };
    Ok(page(Some(&session), &identity.id, &notice, content))
}

/// Returns the newest error of a message as plain text: all of it, or its headline.
pub(crate) async fn error(
    Extension(console): Extension<Console>,
    Path(id): Path<i64>,
) -> Result<String, Instead> {
    let session = console.open().await?;
    let error = session.last_error(id).await?;
    error.ok_or_else(|| Instead::error(StatusCode::NOT_FOUND, "This message has no error."))
}
