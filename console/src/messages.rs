//! The lists of messages, and the page of a message.

use std::time::SystemTime;

use axum::{
    Extension, Form,
    extract::{Path, Query},
    http::{Method, StatusCode},
    response::Redirect,
};
use maud::{Markup, html};
use serde::Deserialize;
use tokio_postgres::Row;

use crate::{
    actions::{FORCE_IN_ORDER, RETRY, SKIP, act},
    buttons::{Failed, button_for_all},
    database::{Console, Filter, Session},
    layout::{
        Fields, Instead, Page, address, cell, example, grouped, head, name, number, page, plural,
        time,
    },
    left_out::LeftOut,
    links::link,
    pause::banners,
    queries::{ERRORS, GROUPED},
    table::{LISTS, message_table},
    trials::{Report, Results, Trials, Verdict, last_failure},
};

/// How much of an error the page of a message shows.
const ERROR: i32 = 50_000;

/// A long text in which line breaks count. Only its first lines are visible at first.
fn text(text: &str) -> Markup {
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

/// The messages of each type and error, with buttons for all of them.
fn error_table(session: &Session, filter: &Filter, groups: &[Row], results: &Results) -> Markup {
    let group = |row: &Row| {
        let [message_type, error] = ["message_type", "error"].map(|it| row.get(it));
        Filter {
            message_type,
            error,
            ..filter.clone()
        }
    };
    html! {
        table.groups {
            (head(&["Type", "Error"], &["Messages", "Newest", "Actions"]))
            @for row in groups {
                @let group = group(row);
                @let trial = results.about(&group, row.get("time"));
                tr {
                    th scope="row" { (name(row, "message_type")) }
                    td {
                        a.short href=(link(&group)) { (name(row, "error")) }
                        (example(row, row.get("error")))
                        @if let Some(trial) = &trial { (trial.render()) }
                    }
                    (number("Messages", &filter.status, row.get("count"), None))
                    (cell("Newest", time(row.get("time"))))
                    td.right.actions { @if session.may_act {
                        form method="post" action=(link(&group)) {
                            @let [number, poison] = ["count", "poison"].map(|it| row.get::<_, i64>(it));
                            @let verdict = trial.as_ref().map(Report::verdict);
                            (Failed { number: number - LeftOut::of(row).total(), poison, verdict }.buttons(row.get("error")))
                            (button_for_all(&SKIP, number, row.get("error")))
                        }
                    } }
                }
            }
        }
    }
}

/// Returns how many messages of a filter have one of these statuses.
fn count(filter: &Filter, counts: &[Row], statuses: &[&str]) -> i64 {
    sum("count", filter, counts, statuses)
}

fn sum(column: &str, filter: &Filter, counts: &[Row], statuses: &[&str]) -> i64 {
    let rows = counts.iter().filter(|row| {
        statuses.contains(&row.get("status"))
            && [Some(""), row.get("status"), row.get("flag")].contains(&Some(&filter.status))
            && ["", row.get("message_type")].contains(&&*filter.message_type)
    });
    rows.map(|row| row.get::<_, i64>(column)).sum()
}

fn tabs(filter: &Filter, counts: &[Row]) -> Markup {
    html! {
        nav.tabs aria-label="Statuses" {
            @for (status, title) in [("", "All")].into_iter().chain(LISTS) {
                @let list = Filter { status: status.to_owned(), ..filter.clone() };
                @let number = count(&list, counts, SKIP.statuses);
                a href=(link(&list)) aria-current=[(status == filter.status).then_some("page")] {
                    (title) " " span.(if number == 0 { "none" } else { status }) { (grouped(number)) }
                }
            }
        }
    }
}

/// A drop-down list of the first column of sorted rows.
fn select(label: &str, field: &str, value: &str, rows: &[Row]) -> Markup {
    let mut options: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
    options.dedup();
    if !value.is_empty() && !options.contains(&value) {
        options.push(value);
    }
    html! {
        select name=(field) aria-label=(label) {
            option value="" { "All " (label) }
            @for option in options { option value=(option) selected[option == value] { (option) } }
        }
    }
}

fn filter_form(filter: &Filter, sequences: &[Row], counts: &[Row]) -> Markup {
    html! {
        form.search {
            input type="hidden" name="status" value=(filter.status);
            (select("sequences", "name", &filter.name, sequences))
            (select("message types", "type", &filter.message_type, counts))
            input type="search" name="search" value=(filter.search) aria-label="Search these messages"
                placeholder="Ids, contexts and errors";
            button { "Filter" }
            @let all = Filter { status: filter.status.clone(), ..Filter::default() };
            @if *filter != all { a href=(link(&all)) { "Clear filter" } }
        }
        @if !filter.search.is_empty() {
            p.facts {
                @if filter.exact { "Only the context or message with exactly this id is selected." }
                @else { "No context or message has exactly this id, so all that contain the text are selected." }
            }
        }
    }
}

fn bulk_actions(filter: &Filter, counts: &[Row], verdict: Option<Verdict>) -> Markup {
    let [failed, poison, without_id, without_payload] =
        ["count", "poison", "without_id", "without_payload"]
            .map(|it| sum(it, filter, counts, RETRY.statuses));
    let left_out = LeftOut {
        without_id,
        without_payload,
    };
    let stuck = count(filter, counts, FORCE_IN_ORDER.statuses) - left_out.total();
    html! {
        form.buttons method="post" action=(link(filter)) {
            "All matching messages: "
            (Failed { number: failed - left_out.total(), poison, verdict }.buttons(""))
            @if stuck > 0 { (button_for_all(&FORCE_IN_ORDER, stuck, "")) }
            (button_for_all(&SKIP, count(filter, counts, SKIP.statuses), ""))
            @if let Some(text) = left_out.explanation() { span.facts { (text) } }
            @if poison > 0 { span.poison { "Includes " (plural(poison, "message")) " that crashed a process." } }
        }
    }
}

/// Says how to see the payload of a message, if it is hidden.
fn payload_hint(session: &Session) -> Markup {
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

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Start {
    after: String,
}

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Extension(trials): Extension<Trials>,
    method: Method,
    Query(filter): Query<Filter>,
    Query(Start { mut after }): Query<Start>,
    Form(form): Fields,
) -> Page {
    let session = console.open().await?;
    let mut filter = session.narrow(filter).await?;
    let notice = act(&session, &trials, method, &form, &filter).await?;
    // When an action has emptied a group, the operator wants to see the remaining ones.
    if !notice.is_empty()
        && !filter.error.is_empty()
        && session.page(&filter, "").await?.0.is_empty()
    {
        filter.error.clear();
        filter.message_type.clear();
        after.clear();
    }
    let counts = session.counts(&filter).await?;
    let (messages, next) = session.page(&filter, &after).await?;
    let has_errors = !["", "ready", "leased", "waiting"].contains(&&*filter.status);
    let are_few = count(&filter, &counts, SKIP.statuses) <= GROUPED;
    let groups = match has_errors && are_few && filter.error.is_empty() && after.is_empty() {
        true => session.groups(&filter).await?,
        false => Vec::new(),
    };
    let sequences = session
        .query("SELECT name FROM sequence_type ORDER BY 1", &[])
        .await?;
    let results = trials.results(&session).await?;
    let trial = results.about(&filter, last_failure(&messages));
    let content = html! {
        @if after.is_empty() { (address(&link(&filter))) }
        h1 { "Messages" }
        (banners(&session, &filter.name).await?)
        (tabs(&filter, &counts))
        (filter_form(&filter, &sequences, &counts))
        @if !filter.error.is_empty() { p { "Error: " strong { bdi { (filter.error) } } } }
        @if !groups.is_empty() { (error_table(&session, &filter, &groups, &results)) }
        @if messages.is_empty() { p.answer { "No messages match." } } @else {
            @if session.may_act { (bulk_actions(&filter, &counts, trial.as_ref().map(Report::verdict))) }
            @if let Some(trial) = &trial { (trial.render()) }
            (message_table(&session, &messages).await?)
            p.pages {
                @if !after.is_empty() { a href=(link(&filter)) { "First page" } " " }
                @if let Some(next) = next {
                    a href={ (link(&filter)) "&" (serde_urlencoded::to_string([("after", next)]).unwrap_or_default()) } { "Next page" }
                }
            }
        }
    };
    Ok(page(Some(&session), "Messages", &notice, content))
}

pub(crate) async fn message(
    Extension(console): Extension<Console>,
    Extension(trials): Extension<Trials>,
    method: Method,
    Path(id): Path<i64>,
    Form(form): Fields,
) -> Page {
    let session = console.open().await?;
    let notice = act(&session, &trials, method, &form, &Filter::default()).await?;
    let messages = session.stored(&[id]).await?;
    let Some(row) = messages.first() else {
        let reason = "This message is no longer stored: it was processed or skipped.";
        if notice.is_empty() {
            return Err(Instead::error(StatusCode::NOT_FOUND, reason));
        }
        return Ok(page(
            Some(&session),
            "Message",
            &notice,
            html! { p { (reason) } },
        ));
    };
    let errors = session.query(ERRORS, &[&id, &ERROR]).await?;
    let attempts: i32 = row.get("attempts");
    let title: &str = row.get("idempotence_id");
    let content = html! {
        h1 { (name(row, "message_type")) " " small { bdi { (title) } } }
        @if row.get("is_poison") {
            div.banner.dead {
                p {
                    strong { "This message has crashed a process." }
                    " A worker had only this message, and neither finished it nor recorded a failure."
                    " A retry will probably crash the next worker, so fix the handler or replace the payload first."
                }
            }
        }
        (message_table(&session, &messages).await?)
        @if !row.get::<_, bool>("lacks_payload") { (payload_hint(&session)) }
        @if !errors.is_empty() {
            h2 { "Errors" @if attempts > 1 { small { " of " (plural(attempts.into(), "failure")) ", newest first" } } }
            ol.errors {
                @for error in &errors {
                    li {
                        @if let Some(at) = error.get::<_, Option<SystemTime>>("time") { small { (time(Some(at))) " ago" } }
                        (text(error.get::<_, Option<&str>>("error").unwrap_or("no error text")))
                        @if error.get("is_cut") { a href={ "/messages/" (id) "/error" } { "Full text" } }
                    }
                }
            }
        }
    };
    Ok(page(Some(&session), title, &notice, content))
}

/// Deprecated: `GET /dead-letters` of version 0.3.0. Use `/messages?status=dead`.
pub(crate) async fn dead_letters(Query(filter): Query<Filter>) -> Redirect {
    let status = "dead".to_owned();
    Redirect::to(&link(&Filter { status, ..filter }))
}

/// Deprecated: `POST /dead-letters` of version 0.3.0. It acts instead of redirecting, because a
/// script may not follow a redirect.
pub(crate) async fn act_on_dead_letters(
    console: Extension<Console>,
    trials: Extension<Trials>,
    Query(filter): Query<Filter>,
    form: Fields,
) -> Page {
    let status = "dead".to_owned();
    let filter = Query(Filter { status, ..filter });
    list(
        console,
        trials,
        Method::POST,
        filter,
        Query::default(),
        form,
    )
    .await
}

/// Returns the newest error of a message as plain text.
pub(crate) async fn error(
    Extension(console): Extension<Console>,
    Path(id): Path<i64>,
) -> Result<String, Instead> {
    let session = console.open().await?;
    let sql = "SELECT last_error FROM inbox_messages WHERE id = $1";
    let rows = session.query(sql, &[&id]).await?;
    let error = rows.first().and_then(|row| row.get(0));
    error.ok_or_else(|| Instead::error(StatusCode::NOT_FOUND, "This message has no error."))
}
