//! The overview, the search, and the page of a context.

use std::time::SystemTime;

use axum::{
    Form,
    extract::{Path, Query, State},
    http::{Method, StatusCode},
    response::{IntoResponse, Redirect, Response},
};
use httpdate::fmt_http_date;
use maud::{Markup, html};
use serde::Deserialize;
use tokio_postgres::Row;

use crate::{
    actions::{CLOSE, FORCE_ALL, SKIP_GAP, act},
    database::{Filter, PAGE, Rates, pattern},
    layout::{
        Console, Fields, Instead, Page, age, causes, cell, grouped, head, name, number, page,
        plural, time,
    },
    picture::{answer, is_by_arrival, line, order, positions},
    queries::{BLOCKED, CONTEXT, EXACT, FOUND, QUEUE, TYPES},
    table::{LISTS, button, link, message_table},
};

fn context_table(rows: &[Row]) -> Markup {
    html! {
        table {
            (head(&["Context", "Sequence", "Waits for"], &["Waiting", "Ready", "Failed", "Since"]))
            @for row in rows {
                tr {
                    th scope="row" {
                        a.short href={ "/contexts/" (row.get::<_, i64>("id")) } { (name(row, "context_id")) }
                    }
                    td data-label="Sequence" { (name(row, "sequence_name")) }
                    td data-label="Waits for" { (causes(row.get("cause"))) }
                    (number("Waiting", "waiting", row.get("waiting"), None))
                    (number("Ready", "ready", row.get("ready"), None))
                    (number("Failed", "dead", row.get("failed"), None))
                    (cell("Since", time(row.get("oldest_waiting_at"))))
                }
            }
        }
    }
}

fn list(status: &str, kind: &str, name: &str) -> String {
    link(&Filter {
        status: status.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        ..Filter::default()
    })
}

/// Says what needs an operator, and how much work the consumers have left.
fn summary(owners: &[Row], blocked: Option<&Row>) -> Markup {
    let sum = |column: &str| -> i64 { owners.iter().map(|row| row.get::<_, i64>(column)).sum() };
    let [contexts, messages] = ["total", "blocked"].map(|it| blocked.map_or(0, |row| row.get(it)));
    let dead = sum("dead");
    let backlog = sum("ready") + sum("leased") + sum("overdue") + sum("waiting") - messages;
    let is_late = |row: &&Row| age(row.get("ready_since")).is_some_and(|age| age.as_secs() > 60);
    let late: Vec<_> = owners.iter().filter(is_late).collect();
    html! {
        p.answer {
            @if contexts == 0 && dead == 0 && late.is_empty() { "Nothing is stuck. " }
            @if dead > 0 {
                a href=(list("dead", "", "")) { (plural(dead, "dead letter")) } " will not be retried. "
            }
            @if contexts > 0 {
                a href=(list("waiting", "", "")) { (plural(contexts, "context")) }
                @if contexts == 1 { " is blocked. " } @else { " are blocked. " }
            }
            @if backlog > 0 { "The backlog is " (plural(backlog, "message")) ". " }
        }
        @if !late.is_empty() {
            p {
                "Due messages are not being fetched in time: "
                @for (index, row) in late.iter().enumerate() {
                    @if index > 0 { ", " }
                    strong { (name(row, "name")) } " (" (time(row.get("ready_since"))) ")"
                }
                "."
            }
        }
    }
}

fn owner_table(owners: &[Row], rates: &Rates) -> Markup {
    let mut right = LISTS.map(|(_, title)| title).to_vec();
    right.push("Oldest wait");
    right.extend((!rates.is_empty()).then_some("Per minute"));
    html! {
        table {
            (head(&["Name"], &right))
            @for row in owners {
                @let (name, is_plain): (&str, bool) = (row.get("name"), row.get("is_plain"));
                @let kind = if is_plain { "consumer" } else { "" };
                @let since = ["waiting_since", "ready_since"].into_iter().filter_map(|it| row.get(it));
                tr {
                    th scope="row" {
                        a href=(list("", kind, name)) { bdi { (name) } }
                        @if is_plain { " " small { "consumer" } }
                    }
                    @for (status, label) in LISTS {
                        (number(label, status, row.get(status), Some(list(status, kind, name))))
                    }
                    (cell("Oldest wait", time(since.min())))
                    @if !rates.is_empty() {
                        @let rate = rates.get(name).unwrap_or(&0.0);
                        (cell("Per minute", html! { (rate.round()) }))
                    }
                }
            }
        }
    }
}

pub(crate) async fn overview(State(database): Console) -> Page {
    let session = database.open().await?;
    let owners = session.owners().await?;
    let blocked = session.contexts(BLOCKED, &[]).await?;
    let content = html! {
        h1 { "Overview" }
        (summary(&owners, blocked.first()))
        @if !blocked.is_empty() {
            h2 { "Blocked contexts" small { " oldest first" } }
            (context_table(&blocked))
        }
        h2 { "Sequences and consumers" }
        (owner_table(&owners, &session.rates().await?))
    };
    Ok(page(Some(&session), "Overview", "", content))
}

#[derive(Deserialize)]
#[serde(default)]
#[derive(Default)]
pub(crate) struct Search {
    search: String,
    /// How many contexts the pages before have shown.
    skip: i64,
}

/// Finds contexts and messages. If there is only one answer, its page is opened.
pub(crate) async fn search(
    State(database): Console,
    Query(Search { search, skip }): Query<Search>,
) -> Result<Response, Instead> {
    let session = database.open().await?;
    let search = search.trim();
    let open = |id: i64| Ok(Redirect::to(&format!("/contexts/{id}")).into_response());
    if let [row] = &session.query(EXACT, &[&search]).await?[..] {
        return open(row.get("id"));
    }
    let contexts = session.contexts(FOUND, &[&pattern(search), &skip]).await?;
    let filter = Filter {
        search: search.to_owned(),
        kind: "consumer".to_owned(),
        ..Filter::default()
    };
    let (mut messages, more) = session.page(&filter, "").await?;
    let ids = [
        search.to_owned(),
        search.to_lowercase(),
        search.to_uppercase(),
    ];
    messages.extend(session.processed(&ids).await?);
    if let ([row], true) = (&contexts[..], messages.is_empty() && skip == 0) {
        return open(row.get("id"));
    }
    let shown = &contexts[..contexts.len().min(PAGE)];
    let content = html! {
        h1 { "Search for “" bdi { (search) } "”" }
        @if contexts.is_empty() && messages.is_empty() {
            p.answer { "No results: it never arrived, or its retention has expired." }
            p { "The search ignores case, spaces and punctuation." }
        }
        @if !shown.is_empty() {
            h2 { "Contexts" }
            (context_table(shown))
            @if contexts.len() > PAGE {
                @let next = [("search", search), ("skip", &(skip + PAGE as i64).to_string())];
                p.pages {
                    a href={ "/contexts?" (serde_urlencoded::to_string(next).unwrap_or_default()) } { "Next page" }
                }
            }
        }
        @if !messages.is_empty() {
            h2 { "Messages" }
            (message_table(&session, &messages).await?)
            @if more.is_some() {
                p.pages { a href=(link(&filter)) { "Show all messages" } }
            }
        }
    };
    Ok(page(Some(&session), "Search", "", content).into_response())
}

pub(crate) async fn context(
    State(database): Console,
    method: Method,
    Path(id): Path<i64>,
    Form(form): Fields,
) -> Page {
    let session = database.open().await?;
    let filter = Filter {
        context: id,
        ..Filter::default()
    };
    let notice = act(&session, method, &form, &filter).await?;
    let rows = session.query(CONTEXT, &[&id]).await?;
    let Some(context) = rows.first() else {
        let reason =
            "This context is no longer stored: it has finished, or its retention has expired.";
        return Err(Instead::error(StatusCode::NOT_FOUND, reason));
    };
    let [title, sequence, state] =
        ["context_id", "sequence_name", "state"].map(|it| context.get::<_, &str>(it));
    let [waiting, failed] = ["waiting", "failed"].map(|it| context.get::<_, i64>(it));
    let unprocessed = waiting + failed + context.get::<_, i64>("ready");
    let waits_for: Option<Vec<&str>> = context.get("waits_for");
    let types = session.query(TYPES, &[&sequence, &id, &waits_for]).await?;
    let queue = session.query(QUEUE, &[&id]).await?;
    let (messages, more) = session.page(&filter, "").await?;
    let processed = session.processed_in(id).await?;
    let next: Option<i64> = context.get("next_position");
    let actions = [
        (SKIP_GAP, next.is_some() && waiting > 0),
        (FORCE_ALL, waiting + failed > 0),
        (CLOSE, true),
    ];
    let content = html! {
        h1 { bdi { (title) } " " small { bdi { (sequence) } ", " (state.to_lowercase()) } }
        (answer(context, &types, &queue))
        @if let Some(next) = next {
            (positions(next, context, &queue))
        } @else if is_by_arrival(context) {
            (line(&queue, unprocessed))
        } @else {
            div { (order(&types)) }
        }
        @if session.may_act && state == "OPEN" {
            form method="post" {
                @for (action, _) in actions.iter().filter(|(_, is_possible)| *is_possible) {
                    (button(action, context.get("target"), "")) " "
                }
            }
        }
        @if !messages.is_empty() {
            h2 { "Unprocessed messages" small { " " (grouped(unprocessed)) } }
            (message_table(&session, &messages).await?)
            @if more.is_some() {
                p.pages { a href=(link(&filter)) { "Show all messages" } }
            }
        }
        @if !processed.is_empty() {
            h2 { "Processed messages" @if processed.len() == PAGE { small { " latest " (PAGE) } } }
            (message_table(&session, &processed).await?)
        }
        p.none {
            "Started " (time(context.get("created_at"))) " ago"
            @if let Some(until) = context.get::<_, Option<SystemTime>>("retain_until") {
                ", kept until " (fmt_http_date(until))
            }
            "."
        }
    };
    Ok(page(Some(&session), title, &notice, content))
}
