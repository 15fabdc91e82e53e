//! Closes a context, but only in the state that its question has described.

use axum::http::StatusCode;
use maud::{Html, html};
use tokio_postgres::Error;

use crate::{
    actions::CLOSE,
    answer::progress,
    database::Session,
    layout::{Instead, Page, describe, plural},
    log::Entry,
    question::{counts, form, no_target},
    rows::Context,
    selection::{Sent, id},
};

const CHANGED: &str = "Nothing was closed, because the context has changed.";

const STREAM: &str = "Nothing was closed, because the contexts of this sequence never end. \
    Retry or skip the messages that are stuck.";

impl Context {
    /// A stream goes on after a close: its later messages would overtake the dead letters or, with positions, wait
    /// for position 1 once the context is deleted.
    pub(crate) fn can_be_closed(&self) -> bool {
        self.state == "OPEN" && !self.is_stream
    }
}

/// Asks the question, or acts on its answer. If the context has changed in between, it asks again.
pub(crate) async fn ask_or_close(
    session: &mut Session,
    sent: Sent<'_>,
    target: &str,
) -> Result<String, Instead> {
    let id = id(target).ok_or_else(no_target)?;
    let mut notice = None;
    if sent.is_confirmed() {
        let entry = Entry::new(session, CLOSE.name, sent.filter, &[id]);
        let report = match close_unchanged(session, id, target).await {
            Ok(Some(dead)) => format!(
                "Closed 1 context, and dead-lettered {}.",
                plural(dead, "message")
            ),
            Ok(None) => CHANGED.to_owned(),
            Err(error) => format!("1 context could not be closed: {}", describe(&error)),
        };
        let report = entry.end(report);
        if report != CHANGED {
            return Ok(report);
        }
        notice = Some(html! { p.notice { (CHANGED) " Check it again." } });
    }
    match session.context(id).await? {
        Some(context) if context.can_be_closed() => {
            let page = question(session, sent, &context, notice).await?;
            Err(Instead(StatusCode::OK, page))
        }
        Some(context) if context.is_stream => Ok(STREAM.to_owned()),
        _ => Ok("Nothing was closed, because the context has already ended.".to_owned()),
    }
}

/// Returns how many messages have become dead letters, or nothing if the context has another `version`.
async fn close_unchanged(
    session: &mut Session,
    id: i64,
    version: &str,
) -> Result<Option<i64>, Error> {
    let lock = session.lock_context(id).await?;
    let is_meant = |it: &Context| it.can_be_closed() && it.version == version;
    let Some(before) = lock.context().await?.filter(is_meant) else {
        return Ok(None);
    };
    lock.call(CLOSE.name).await?;
    let after = lock.context().await?;
    lock.commit().await?;
    Ok(after.map(|it| it.failed - before.failed))
}

/// What this reads is at least as new as `context`, so a change that it misses also changes the `version`.
async fn question(
    session: &Session,
    sent: Sent<'_>,
    context: &Context,
    notice: Option<Html>,
) -> Page {
    let types = session.context_types(context).await?;
    let queue = session.context_queue(context.id).await?;
    let details = html! {
        @if let Some(notice) = notice { (notice) }
        p { (counts(context)) @if let Some(progress) = progress(context, &types, &queue) { " " (progress) } }
        @if context.waiting > 0 {
            p {
                strong { "This dead-letters " (plural(context.waiting, "waiting message")) "." }
                @if context.ready > 0 { " The context is not stuck: if you leave it open, it goes on with its ready messages." }
            }
        }
    };
    let targets = [context.version.clone()];
    Ok(form(sent, &targets, 1, details, html! {}))
}
