//! The lists of messages.

use axum::{
    Extension, Form,
    extract::Query,
    http::{Method, StatusCode},
};
use maud::{Html, html};
use serde::Deserialize;
use tokio_postgres::Error;

use crate::{
    actions::{FORCE_IN_ORDER, RETRY, SKIP},
    buttons::{Failed, button_for_all, form_for_all},
    database::{Console, Session},
    filter::Filter,
    layout::{
        Fields, Instead, Page, address, cell, example, grouped, head, number, page, plural, time,
    },
    left_out::LeftOut,
    links::{link, query},
    pause::banners,
    queries::GROUPED,
    rows::{Count, ErrorGroup},
    submit::act,
    table::{LISTS, message_table, of_sequence},
    trials::{Report, Results, Trials, Verdict, last_failure},
};

/// The messages of each type and error, with buttons for all of them. Within one error, each text has a row.
fn error_table(
    session: &Session,
    filter: &Filter,
    groups: &[ErrorGroup],
    results: &Results,
) -> Html {
    let filter_of = |group: &ErrorGroup| {
        let mut own = Filter {
            message_type: group.message_type.clone(),
            name: group.sharer.as_ref().unwrap_or(&filter.name).clone(),
            ..filter.clone()
        };
        match filter.error.is_empty() {
            true => own.error.clone_from(&group.error),
            false => own.text.clone_from(&group.error),
        }
        own
    };
    html! {
        table.groups {
            (head(&["Type", "Error"], &["Messages", "Newest", "Actions"]))
            @for group in groups {
                @let own = filter_of(group);
                @let trial = results.about(&own, Some(group.time));
                tr {
                    th scope="row" { bdi { (group.message_type) } (of_sequence(group.sharer.as_deref())) }
                    td {
                        a.short href=(link(&own)) { bdi { (group.error) } }
                        (example(&group.example, &group.error))
                        @if let Some(trial) = &trial { (trial.render()) }
                    }
                    (number("Messages", &filter.status, group.messages, None))
                    (cell("Newest", time(Some(group.time))))
                    td.right.actions { @if session.may_act {
                        @let number = group.messages - group.without_id - group.without_payload;
                        @let verdict = trial.as_ref().map(Report::verdict);
                        (form_for_all(session, "row", &link(&own), html! {
                            (Failed { number, poison: group.poison, verdict }.buttons(&group.error))
                            (button_for_all(&SKIP, group.messages, &group.error))
                        }))
                    } }
                }
            }
        }
    }
}

/// Returns how many messages of a filter have one of these statuses.
fn count(filter: &Filter, counts: &[Count], statuses: &[&str]) -> i64 {
    sum(|it| it.messages, filter, counts, statuses)
}

fn sum(number: fn(&Count) -> i64, filter: &Filter, counts: &[Count], statuses: &[&str]) -> i64 {
    let counts = counts.iter().filter(|it| {
        statuses.contains(&&*it.status)
            && [Some(""), Some(&it.status), it.flag.as_deref()].contains(&Some(&filter.status))
            && ["", &it.message_type].contains(&&*filter.message_type)
    });
    counts.map(number).sum()
}

fn tabs(filter: &Filter, counts: &[Count]) -> Html {
    html! {
        nav.tabs aria-label="Statuses" {
            @for (status, title) in [("", "All")].into_iter().chain(LISTS).chain([("skipped", "Skipped")]) {
                @let list = Filter { status: status.to_owned(), ..filter.clone() };
                @let number = count(&list, counts, if list.is_for_skipped() { &["skipped"] } else { SKIP.statuses });
                a href=(link(&list)) aria-current=[(status == filter.status).then_some("page")] {
                    (title) " " span.(if number == 0 { "none" } else { status }) { (grouped(number)) }
                }
            }
        }
    }
}

/// A drop-down list of sorted options.
fn select<'a>(
    label: &str,
    field: &str,
    value: &'a str,
    options: impl Iterator<Item = &'a String>,
) -> Html {
    let mut options: Vec<&str> = options.map(String::as_str).collect();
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

fn filter_form(filter: &Filter, sequences: &[String], counts: &[Count]) -> Html {
    html! {
        form.search {
            // In one encoded field, because a browser changes the line breaks in a field.
            input type="hidden" name="within" value=(query(filter));
            (select("sequences", "name", &filter.name, sequences.iter()))
            (select("message types", "type", &filter.message_type, counts.iter().map(|it| &it.message_type)))
            input type="search" name="search" value=(filter.search) aria-label="Search these messages"
                placeholder=(if filter.is_for_skipped() { "Ids, contexts, errors and reasons" } else { "Ids, contexts and errors" });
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

/// Names the conditions that neither the tabs nor the fields show, each with a link that removes it.
async fn conditions(session: &Session, filter: &Filter) -> Page {
    let has_tab =
        ["", "skipped"].contains(&&*filter.status) || LISTS.iter().any(|it| it.0 == filter.status);
    let status = match filter.status.as_str() {
        _ if has_tab => "",
        "retrying" => "to be retried",
        other => other,
    };
    let kind = match filter.kind.as_str() {
        "consumer" => "messages without a context",
        "sequence" => "messages with a context",
        other => other,
    };
    let context = match filter.context {
        0 => String::new(),
        id => session
            .context(id)
            .await?
            .map_or("one that is no longer stored".to_owned(), |it| {
                it.context_id
            }),
    };
    let without = |remove: fn(&mut Filter)| {
        let mut wider = filter.clone();
        remove(&mut wider);
        link(&wider)
    };
    let conditions = [
        ("Status", status, without(|it| it.status.clear())),
        ("Kind", kind, without(|it| it.kind.clear())),
        ("Context", &context, without(|it| it.context = 0)),
        ("Error", &filter.error, without(|it| it.error.clear())),
        ("Text", &filter.text, without(|it| it.text.clear())),
    ];
    Ok(html! {
        @for (name, value, href) in conditions {
            @if !value.is_empty() {
                p.condition {
                    (name) ": " strong { bdi { (value) } } " "
                    a href=(href) aria-label={ "Remove " (name.to_lowercase()) } { "Remove" }
                }
            }
        }
    })
}

fn bulk_actions(filter: &Filter, counts: &[Count], verdict: Option<Verdict>) -> Html {
    let among_failed = |number| sum(number, filter, counts, RETRY.statuses);
    let (failed, poison) = (among_failed(|it| it.messages), among_failed(|it| it.poison));
    let left_out = LeftOut {
        without_id: among_failed(|it| it.without_id),
        without_payload: among_failed(|it| it.without_payload),
    };
    let stuck = count(filter, counts, FORCE_IN_ORDER.statuses) - left_out.total();
    html! {
        "All matching messages: "
        (Failed { number: failed - left_out.total(), poison, verdict }.buttons(""))
        @if stuck > 0 { (button_for_all(&FORCE_IN_ORDER, stuck, "")) }
        (button_for_all(&SKIP, count(filter, counts, SKIP.statuses), ""))
        @if let Some(text) = left_out.explanation() { span.facts { (text) } }
        @if poison > 0 { span.poison { "Includes " (plural(poison, "message")) " that crashed a process." } }
    }
}

/// Returns the errors of a list or, within one error, its texts, if they tell more than its messages do.
async fn error_groups(
    session: &Session,
    filter: &Filter,
    counts: &[Count],
) -> Result<Vec<ErrorGroup>, Error> {
    let has_errors = !["", "ready", "leased", "waiting", "skipped"].contains(&&*filter.status);
    if !has_errors || !filter.text.is_empty() || count(filter, counts, SKIP.statuses) > GROUPED {
        return Ok(Vec::new());
    }
    let groups = session.matching_errors(filter).await?;
    let has_frequent_text = groups.len() > 1 && groups[0].messages > 1;
    Ok(if filter.error.is_empty() || has_frequent_text {
        groups
    } else {
        Vec::new()
    })
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Start {
    after: String,
    /// The filter of the list whose form was sent.
    within: Option<String>,
}

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Extension(trials): Extension<Trials>,
    method: Method,
    Query(mut filter): Query<Filter>,
    Query(Start { mut after, within }): Query<Start>,
    Form(form): Fields,
) -> Page {
    if let Some(within) = within {
        let invalid = |_| {
            Instead::error(
                StatusCode::BAD_REQUEST,
                "The filter in this address is not valid.",
            )
        };
        filter = filter.within(serde_urlencoded::from_str(&within).map_err(invalid)?);
    }
    let mut session = console.open().await?;
    let mut filter = session.narrow(filter).await?;
    let notice = act(&mut session, &trials, method, &form, &filter).await?;
    // When an action has emptied a group, the operator wants to see the remaining ones.
    if !notice.is_empty()
        && !filter.error.is_empty()
        && session.matching_page(&filter, "").await?.0.is_empty()
    {
        if filter.text.is_empty() {
            filter.error.clear();
        }
        filter.text.clear();
        filter.message_type.clear();
        after.clear();
    }
    let counts = session.matching_counts(&filter).await?;
    let (messages, next) = session.matching_page(&filter, &after).await?;
    let groups = match after.is_empty() {
        true => error_groups(&session, &filter, &counts).await?,
        false => Vec::new(),
    };
    let sequences = session.sequence_names().await?;
    let results = trials.results(&session).await?;
    let trial = results.about(&filter, last_failure(&messages));
    let content = html! {
        @if after.is_empty() { (address(&link(&filter))) }
        h1 { "Messages" }
        (banners(&session, &filter.name).await?)
        (tabs(&filter, &counts))
        (filter_form(&filter, &sequences, &counts))
        (conditions(&session, &filter).await?)
        @if !groups.is_empty() { (error_table(&session, &filter, &groups, &results)) }
        @if messages.is_empty() { p.answer { "No messages match." } } @else {
            @if session.may_act && !filter.is_for_skipped() {
                @let buttons = bulk_actions(&filter, &counts, trial.as_ref().map(Report::verdict));
                (form_for_all(&session, "buttons", &link(&filter), buttons))
            }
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
