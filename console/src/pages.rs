//! The search, and the page of a context.

use std::time::SystemTime;

use axum::{
    Extension, Form,
    extract::{Path, Query},
    http::{Method, StatusCode},
    response::{IntoResponse, Redirect, Response},
};
use httpdate::fmt_http_date;
use maud::{Markup, html};
use serde::Deserialize;
use tokio_postgres::{Error, Row};

use crate::{
    actions::{CLOSE, FORCE_IN_ORDER, RETRY, SKIP_GAP, act, missing_positions},
    buttons::{Failed, labelled},
    database::{Console, Filter, PAGE, Session, pattern},
    layout::{
        Fields, Instead, Page, awaited, cell, grouped, head, name, number, page, plural, time,
    },
    left_out::LeftOut,
    links::link,
    pause::banners,
    picture::{answer, is_by_arrival, line, order, positions},
    queries::{CONTEXT, EXACT, FOUND, QUEUE, SEARCHED, TYPES, UNSEARCHED},
    table::message_table,
    trials::{Report, Trials, Verdict, last_failure},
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
                    td data-label="Waits for" { (awaited(row.get("cause"))) }
                    (number("Waiting", "waiting", row.get("waiting"), None))
                    (number("Ready", "ready", row.get("ready"), None))
                    (number("Failed", "dead", row.get("failed"), None))
                    (cell("Since", time(row.get("oldest_waiting_at"))))
                }
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(default)]
#[derive(Default)]
pub(crate) struct Search {
    search: String,
    /// How many contexts the pages before have shown.
    skip: i64,
}

/// The ids up to which a search leaves out contexts and stored messages. With 0, it reads all.
#[derive(Default)]
struct Unsearched {
    contexts: i64,
    messages: i64,
}

impl Unsearched {
    async fn read(session: &Session, filter: &Filter) -> Result<Self, Error> {
        if filter.exact {
            return Ok(Self::default());
        }
        let rows = session.query(UNSEARCHED, &[&SEARCHED]).await?;
        Ok(rows.first().map_or_else(Self::default, |row| Self {
            contexts: row.get(0),
            messages: row.get(1),
        }))
    }

    fn render(&self, search: &str) -> Markup {
        let all = Filter {
            search: search.to_owned(),
            ..Filter::default()
        };
        html! {
            @if self.contexts > 0 {
                p {
                    strong { "Only the newest " (grouped(SEARCHED)) " contexts were searched for similar ids." }
                    " To find an older one, enter its exact id."
                }
            }
            @if self.messages > 0 {
                p {
                    strong { "Only the newest " (grouped(SEARCHED)) " stored messages were searched for this text." }
                    " " a href=(link(&all)) { "Search all stored messages" } ", which takes longer."
                }
            }
        }
    }
}

/// Says what it means that no context or message has exactly the id that was searched for.
fn no_exact_match(search: &str, has_similar: bool, unsearched: &Unsearched) -> Markup {
    html! {
        p.answer {
            @if has_similar { "No exact match. These results contain the text, apart from case and punctuation." }
            @else if unsearched.messages > 0 { "No exact match." }
            @else { "Nothing with this context or id is stuck." }
        }
        (unsearched.render(search))
        p {
            "A context may have been processed and still not be found: with arrival ordering, finished contexts "
            "leave no record. To check a message, search for its whole id, which is kept for the retention."
        }
    }
}

/// Finds contexts and messages. If the only answer is an exact match, its context is opened.
pub(crate) async fn search(
    Extension(console): Extension<Console>,
    Extension(trials): Extension<Trials>,
    method: Method,
    Query(Search { search, skip }): Query<Search>,
    Form(form): Fields,
) -> Result<Response, Instead> {
    let session = console.open().await?;
    let search = search.trim();
    let filter = Filter {
        search: search.to_owned(),
        kind: "consumer".to_owned(),
        ..Filter::default()
    };
    let filter = session.narrow(filter).await?;
    let notice = act(&session, &trials, method, &form, &filter).await?;
    let unsearched = Unsearched::read(&session, &filter).await?;
    let contexts = match filter.exact {
        true => session.contexts(EXACT, &[&search, &skip]).await?,
        false => {
            let Unsearched { contexts, messages } = &unsearched;
            session
                .contexts(FOUND, &[&pattern(search), &skip, contexts, messages])
                .await?
        }
    };
    let (mut messages, more) = session.page_above(unsearched.messages, &filter, "").await?;
    // The page of a context lacks the messages that are stored outside of it, such as those without an id.
    let is_only = filter.exact && messages.is_empty() && skip == 0;
    let ids = [
        search.to_owned(),
        search.to_lowercase(),
        search.to_uppercase(),
    ];
    messages.extend(session.processed(&ids).await?);
    if let [row] = &contexts[..]
        && is_only
        && notice.is_empty()
        && (messages.is_empty() || row.get::<_, &str>("context_id") == search)
    {
        let id: i64 = row.get("id");
        return Ok(Redirect::to(&format!("/contexts/{id}")).into_response());
    }
    let shown = &contexts[..contexts.len().min(PAGE)];
    let content = html! {
        h1 { "Search for “" bdi { (search) } "”" }
        @if !filter.exact { (no_exact_match(search, !contexts.is_empty() || !messages.is_empty(), &unsearched)) }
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
    Ok(page(Some(&session), "Search", &notice, content).into_response())
}

/// The buttons of a context, the safest first. Each one is only there if it has an effect.
fn repairs(
    context: &Row,
    types: &[Row],
    messages: &[Row],
    left_out: LeftOut,
    verdict: Option<Verdict>,
) -> Markup {
    let [waiting, failed] = ["waiting", "failed"].map(|it| context.get::<_, i64>(it));
    let failed = failed - left_out.total();
    let target = context.get("target");
    let can_retry =
        |row: &Row| RETRY.statuses.contains(&row.get("status")) && !row.get::<_, bool>("rejected");
    let poison = messages.iter().filter(|row| row.get("is_poison")).count() as i64;
    let is_open = context.get::<_, &str>("state") == "OPEN";
    let lacks_predecessor = types
        .iter()
        .any(|row| ["missing", "only-claimed"].contains(&row.get("status")))
        || messages.iter().any(|row| row.get("rejected"));
    let close = match waiting {
        0 => CLOSE.button.to_owned(),
        _ => format!("Close and dead-letter {}", plural(waiting, "message")),
    };
    html! {
        form.buttons method="post" {
            @if messages.iter().any(can_retry) {
                (Failed { number: failed, poison, verdict }.buttons_for(&plural(failed, "failed message"), ""))
            }
            @if let Some(positions) = missing_positions(context).filter(|_| is_open) {
                (labelled(&SKIP_GAP, &SKIP_GAP.applied_to(&positions), target, ""))
            }
            @if lacks_predecessor && waiting + failed > 0 {
                (labelled(&FORCE_IN_ORDER, &FORCE_IN_ORDER.applied_to(&plural(waiting + failed, "message")), "all", ""))
            }
            @if is_open { (labelled(&CLOSE, &close, target, "")) }
            @if let Some(text) = left_out.explanation() { span.facts { (text) } }
        }
    }
}

pub(crate) async fn context(
    Extension(console): Extension<Console>,
    Extension(trials): Extension<Trials>,
    method: Method,
    Path(id): Path<i64>,
    Form(form): Fields,
) -> Page {
    let session = console.open().await?;
    let filter = Filter {
        context: id,
        ..Filter::default()
    };
    let notice = act(&session, &trials, method, &form, &filter).await?;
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
    let left_out = LeftOut::among(&session.targets(&filter, &["dead"], "", false).await?);
    let processed = session.processed_in(id).await?;
    let results = trials.results(&session).await?;
    let trial = results.about(&filter, last_failure(&messages));
    let next: Option<i64> = context.get("next_position");
    let content = html! {
        h1 { bdi { (title) } " " small { bdi { (sequence) } ", " (state.to_lowercase()) } }
        (banners(&session, sequence).await?)
        (answer(context, &types, &queue))
        @if let Some(next) = next {
            (positions(next, context, &queue))
        } @else if is_by_arrival(context) {
            (line(&queue, unprocessed))
        } @else {
            div { (order(&types)) }
        }
        @if session.may_act { (repairs(context, &types, &messages, left_out, trial.as_ref().map(Report::verdict))) }
        @if let Some(trial) = &trial { (trial.render()) }
        @if !messages.is_empty() {
            h2 { "Unprocessed messages" small { " " (grouped(unprocessed)) } }
            (message_table(&session, &messages).await?)
            @if more.is_some() {
                p.pages { a href=(link(&filter)) { "Show all messages" } }
            }
        }
        @if !processed.is_empty() {
            h2 { "Finished messages" @if processed.len() == PAGE { small { " latest " (PAGE) } } }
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
