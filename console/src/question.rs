//! What the operator must confirm. The form names each target, so the answer acts on no others.

use std::collections::HashSet;

use axum::http::StatusCode;
use maud::{Html, html};
use tokio_postgres::Error;

use crate::{
    actions::{SKIP, SKIP_AND_DELETE},
    buttons::no_default_button,
    database::Session,
    layout::{Instead, Page, grouped, plural},
    picture::{badge, missing_positions},
    rows::{Context, Queued},
    selection::{Selection, Sent, id, ids},
    skip::last_to_first,
    successors::{Successor, contexts_of, find_successors},
    table::{NO_PAYLOAD, of_sequence},
};

/// How many targets a question names.
const NAMED: usize = 10;

/// How many targets its form has. They fit into the megabyte that nginx accepts by default.
const MOST: usize = 20_000;

pub(crate) fn no_target() -> Instead {
    Instead::error(StatusCode::BAD_REQUEST, "The form has no valid target.")
}

/// Returns the question, or nothing if no message is left to ask about.
pub(crate) async fn ask(
    session: &Session,
    sent: Sent<'_>,
    Selection {
        mut targets,
        left_out,
    }: Selection,
) -> Result<Option<Html>, Instead> {
    if ids(&targets).is_empty() {
        return Err(no_target());
    }
    let action = sent.action;
    if action.skips_messages() {
        return ask_to_skip(session, sent, &ids(&targets), html! {}).await;
    }
    let total = targets.len();
    targets.truncate(MOST);
    let details = html! {
        @if action.is_for_instance() { (gaps(session, &ids(&targets)).await?) }
        @else { (message_list(session, &ids(&targets)).await?) }
        @if let Some(text) = left_out.explanation() { p { (text) } }
    };
    Ok(Some(form(sent, &targets, total, details, html! {})))
}

/// `total` also counts the targets for which the form has no room.
pub(crate) fn form(
    sent: Sent<'_>,
    targets: &[String],
    total: usize,
    details: Html,
    choices: Html,
) -> Html {
    let action = sent.action;
    let sentence = action.applied_to(&action.count(targets.len()));
    html! {
        form.question method="post" {
            (no_default_button())
            h1 { (sentence) "?" }
            @if total > targets.len() {
                p { "One action takes no more. Repeat it for the other " (grouped((total - targets.len()) as i64)) "." }
            }
            (details)
            p { (action.warning) " This cannot be undone." }
            input type="hidden" name="targets" value=(targets.join(" "));
            @if sent.is_for_all() && total == targets.len() { input type="hidden" name="for_all" value="yes"; }
            input type="hidden" name="confirmed" value="yes";
            p.buttons {
                a.button href="" { "Cancel" }
                button.danger name=(action.name) value="selected" { (sentence) }
                (choices)
            }
        }
    }
}

/// Removes the targets of a confirmed skip that need another question, and returns their ids: a message now waits in
/// their context, where the question has named none. The next question names it, so even a busy context needs no third.
pub(crate) async fn take_outdated(
    session: &Session,
    sent: Sent<'_>,
    targets: &mut Vec<String>,
) -> Result<Vec<i64>, Error> {
    let quiet = sent.quiet_contexts();
    if quiet.is_empty() {
        return Ok(Vec::new());
    }
    let lines = session.lines(&ids(targets)).await?;
    let selected = ids(targets).into_iter().collect();
    let waiting = find_successors(session, &lines, &selected).await?;
    let changed = &quiet & &contexts_of(&lines, &waiting);
    let outdated = lines
        .iter()
        .filter(|it| it.context.is_some_and(|context| changed.contains(&context)));
    let outdated = &selected & &outdated.map(|it| it.id).collect();
    targets.retain(|it| id(it).is_none_or(|id| !outdated.contains(&id)));
    Ok(outdated.into_iter().collect())
}

/// Returns the question for the result of `take_outdated`. `report` says what has become of the other targets.
pub(crate) async fn ask_again(
    session: &Session,
    sent: Sent<'_>,
    outdated: &[i64],
    report: &str,
) -> Result<Option<Html>, Instead> {
    let notice = html! {
        p.notice { bdi { (report) } " The following is not skipped yet, because new messages wait for it." }
    };
    ask_to_skip(session, sent, outdated, notice).await
}

async fn ask_to_skip(
    session: &Session,
    sent: Sent<'_>,
    selected: &[i64],
    notice: Html,
) -> Result<Option<Html>, Instead> {
    let lines = session.lines(selected).await?;
    let mut selected: HashSet<i64> = selected.iter().copied().collect();
    if sent.button == "successors" {
        let more = find_successors(session, &lines, &selected).await?;
        selected.extend(more.iter().map(|it| it.id));
    }
    let mut chosen = last_to_first(&lines, &selected);
    let total = chosen.len();
    // The earlier ones stay, and go on holding back what follows them.
    chosen.truncate(MOST);
    let first_to_last = Vec::from_iter(chosen.iter().rev().map(|it| it.id));
    let waiting =
        find_successors(session, &lines, &first_to_last.iter().copied().collect()).await?;
    let targets = Vec::from_iter(chosen.iter().filter_map(|it| it.target.clone()));
    let contexts: HashSet<i64> = chosen.iter().filter_map(|it| it.context).collect();
    let quiet = &contexts - &contexts_of(&lines, &waiting);
    let quiet = Vec::from_iter(quiet.iter().map(i64::to_string));
    let details = html! {
        (notice)
        input type="hidden" name="quiet_contexts" value=(quiet.join(" "));
        (message_list(session, &first_to_last).await?)
        (consequences(session, &waiting).await?)
        label { "Reason" input type="text" name="reason" value=(sent.reason()) maxlength="2000"; }
        p {
            strong { (SKIP.button) } " keeps the payload, so that you can still read it. "
            strong { (SKIP_AND_DELETE.button) } " keeps only the reason and the headline of each error."
        }
    };
    let delete = html! {
        button.final name=(SKIP_AND_DELETE.name) value="selected" {
            (SKIP_AND_DELETE.applied_to(&SKIP.count(targets.len())))
        }
    };
    let sent = Sent {
        action: &SKIP,
        ..sent
    };
    Ok((total > 0).then(|| form(sent, &targets, total, details, delete)))
}

/// Says which waiting messages run after a skip, and offers to skip them too.
async fn consequences(session: &Session, waiting: &[Successor]) -> Page {
    if waiting.is_empty() {
        return Ok(html! { p { "This releases no waiting message." } });
    }
    let those = |will_run| {
        let those = waiting.iter().filter(|it| it.will_run == will_run);
        Vec::from_iter(those.map(|it| it.id))
    };
    let groups = [
        (those(true), " will then run:"),
        (
            those(false),
            " will run later, when nothing else is missing or has failed:",
        ),
    ];
    Ok(html! {
        div.consequences.waiting {
            @for (ids, text) in &groups {
                @if !ids.is_empty() {
                    p { strong { (plural(ids.len() as i64, "waiting message")) (text) } }
                    (message_list(session, ids).await?)
                }
            }
            button name=(SKIP.name) value="successors" {
                @if waiting.len() == 1 { "Skip it too" } @else { "Skip them too" }
            }
        }
    })
}

async fn message_list(session: &Session, ids: &[i64]) -> Page {
    let named = session
        .listed_messages(&ids[..ids.len().min(NAMED)])
        .await?;
    Ok(html! {
        ul {
            @for message in &named {
                li {
                    strong { bdi { (message.message_type) } " " bdi { (message.idempotence_id) } }
                    (of_sequence(message.sharer.as_deref()))
                    @if let Some(context) = &message.context_id { ", context " bdi { (context) } }
                    @if let Some(position) = message.position { ", position " (position) }
                    " " (badge(&message.status))
                    @if let Some(error) = &message.error { small.short { bdi { (error) } } }
                    @if message.lacks_payload { div.poison { (NO_PAYLOAD) } }
                }
            }
            @if ids.len() > NAMED { li { "and " (grouped((ids.len() - NAMED) as i64)) " more" } }
        }
    })
}

/// Names a context, and counts its messages.
pub(crate) fn counts(context: &Context) -> Html {
    html! {
        bdi { (context.sequence_name) } " " strong { bdi { (context.context_id) } } ": "
        (context.waiting) " waiting, " (context.ready) " ready, " (context.failed) " failed."
    }
}

async fn gaps(session: &Session, ids: &[i64]) -> Page {
    Ok(html! {
        @for &id in ids.iter().take(NAMED) {
            @if let Some(context) = session.context(id).await? {
                p {
                    (counts(&context))
                    @if let (Some(positions), Some(end)) = (missing_positions(&context), context.gap_end) {
                        " This skips " (positions) ". " (after_gap(&context, &session.context_queue(id).await?, end))
                    }
                }
            }
        }
        @if ids.len() > NAMED { p { "And " (ids.len() - NAMED) " more." } }
    })
}

/// Says which message runs when the positions up to `end` are skipped, or why none does.
fn after_gap(context: &Context, queue: &[Queued], end: i64) -> Html {
    let is_skipping = context.on_failure.as_deref() == Some("skip");
    let is_passed = |it: &Queued| it.status == "skipped" || is_skipping && it.status == "dead";
    let mut next = end + 1;
    let message = loop {
        let mut ahead = context.ahead.as_chunks().0.iter();
        let processed = ahead.find(|&&[first, last]| (first..=last).contains(&next));
        match (processed, queue.iter().find(|it| it.position == Some(next))) {
            (Some([_, last]), _) => next = last + 1,
            (None, Some(message)) if is_passed(message) => next += 1,
            (None, message) => break message,
        }
    };
    html! {
        @if let Some(it) = message {
            strong { bdi { (it.message_type) } " " bdi { (it.idempotence_id) } } ", at position " (next) ", "
            @if ["dead", "retry"].contains(&&*it.status) { "is next, but has failed, so no message runs yet." }
            @else { "will then run." }
        } @else if queue.iter().any(|it| it.position > Some(next)) {
            "Position " (next) " is missing too, so no message runs yet."
        }
    }
}
