//! The overview: the totals, why messages are stuck, and a row for each consumer.

use axum::{Extension, Form, extract::Query, http::Method};
use maud::{Html, html};

use crate::{
    causes::{backlog, causes},
    database::{Console, Session},
    filter::Filter,
    layout::{Fields, Page, address, cell, grouped, head, number, page, time},
    links::list,
    pause::{banners, switch},
    rates::{Numbers, Rates},
    rows::{Blocked, Owner},
    submit::act,
    table::LISTS,
    trials::Trials,
};

/// A large number. It has the colour of a status and a link to its list, unless it is zero.
fn total(number: i64, noun: &str, status: &str, href: &str) -> Html {
    let text = html! { strong { (grouped(number)) } " " (noun) };
    html! {
        @if number > 0 { li.(status) { a href=(href) { (text) } } } @else { li { (text) } }
    }
}

fn rate(rates: Option<&Numbers>, name: &str) -> Html {
    html! {
        @match rates {
            Some(rates) => (grouped(rates.get(name).map_or(0, |it| it.round() as i64))),
            None => span.none title="The next refresh has the rate." { "…" },
        }
    }
}

fn totals(owners: &[Owner], blocked: &[Blocked], rates: Option<&Numbers>) -> Html {
    let backlog = |is_paused: bool| -> i64 {
        let owners = owners.iter().filter(|it| it.is_paused == is_paused);
        owners.map(|it| backlog(it, blocked)).sum()
    };
    let dead: i64 = owners.iter().map(|it| it.dead).sum();
    let contexts: i64 = blocked.iter().map(|it| it.contexts).sum();
    let noun = |number, noun| format!("{noun}{}", if number == 1 { "" } else { "s" });
    html! {
        ul.totals {
            (total(dead, &noun(dead, "dead letter"), "dead", &list("dead", "", "")))
            (total(contexts, &noun(contexts, "blocked context"), "waiting", &list("waiting", "", "")))
            (total(backlog(false), "in the backlog", "ready", &list("", "", "")))
            @if backlog(true) > 0 { (total(backlog(true), "held by a pause", "paused", &list("", "", ""))) }
            li { strong { (rate(rates, "claims")) } " claims a minute, including retries" }
            li { strong { (rate(rates, "taken")) } " dequeued a minute" }
        }
    }
}

/// Returns how many messages an owner has in one of the `LISTS`.
fn count(owner: &Owner, status: &str) -> i64 {
    match status {
        "dead" => owner.dead,
        "invalid" => owner.invalid,
        "waiting" => owner.waiting,
        "ready" => owner.ready,
        "leased" => owner.leased,
        "overdue" => owner.overdue,
        "retry" => owner.retry,
        _ => 0,
    }
}

fn owner_table(session: &Session, owners: &[Owner], rates: &Rates) -> Html {
    let mut right = LISTS.map(|(_, title)| title).to_vec();
    right.push("Oldest wait");
    right.extend(rates.has_owners.then_some("Per minute"));
    right.extend(session.may_act.then_some("Actions"));
    html! {
        table {
            (head(&["Name"], &right))
            @for owner in owners {
                @let name = &owner.name;
                @let kind = if owner.is_plain { "consumer" } else { "" };
                @let since = [owner.waiting_since, owner.ready_since].into_iter().flatten();
                tr {
                    th scope="row" {
                        a href=(list("", kind, name)) { bdi { (name) } }
                        @if owner.is_paused { " " span.badge.paused { "paused" } }
                    }
                    @for (status, label) in LISTS {
                        (number(label, status, count(owner, status), Some(list(status, kind, name))))
                    }
                    (cell("Oldest wait", time(since.min())))
                    @if rates.has_owners { (cell("Per minute", rate(rates.owners.as_ref(), name))) }
                    @if session.may_act { td.right { (switch(name, owner.is_paused)) } }
                }
            }
        }
    }
}

/// Warns if housekeeping does not run.
async fn housekeeping(session: &Session) -> Page {
    Ok(html! {
        @if let Some(housekeeping) = session.overdue_housekeeping().await? {
            div.banner.waiting { p {
                strong {
                    @match housekeeping.ran_at {
                        None => "Housekeeping has never run.",
                        last => { "Housekeeping last ran " (time(last)) " ago." },
                    }
                }
                " Without it, nothing expires and the tables grow. Schedule "
                code { "CALL inbox_run_housekeeping()" } " every minute, or find out why the job fails."
            } }
        }
    })
}

/// The filter only says what a button acts on.
pub(crate) async fn overview(
    Extension(console): Extension<Console>,
    Extension(trials): Extension<Trials>,
    method: Method,
    Query(filter): Query<Filter>,
    Form(form): Fields,
) -> Page {
    let mut session = console.open().await?;
    let filter = session.narrow(filter).await?;
    let notice = act(&mut session, &trials, method, &form, &filter).await?;
    let owners = session.owners().await?;
    let blocked = session.blocked_contexts().await?;
    let rates = console.database.rates(&session).await?;
    let content = html! {
        (address("/"))
        h1.unseen { "Overview" }
        (banners(&session, "").await?)
        (housekeeping(&session).await?)
        (totals(&owners, &blocked, rates.writes.as_ref()))
        (causes(&session, &trials, &owners, &blocked).await?)
        h2 { "Consumers" }
        @if owners.is_empty() { p { "No consumer has used this inbox yet." } } @else {
            (owner_table(&session, &owners, &rates))
        }
    };
    Ok(page(Some(&session), "Overview", &notice, content))
}
