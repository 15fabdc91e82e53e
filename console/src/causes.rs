//! Why messages are stuck: a card for each error, gap or missing message, with its repair.

use maud::{Markup, html};
use tokio_postgres::Row;

use crate::{
    actions::{FORCE, RETRY, SKIP, SKIP_GAP},
    database::{Filter, Session},
    layout::{Page, age, awaited, grouped, name, plural, time},
    queries::{FAILURES, GROUPED, LISTED},
    table::{button_for_all, labelled, link, list, on_overview},
};

/// After how many seconds a due message counts as not fetched.
const LATE: u64 = 60;

struct Card {
    /// The status whose colour it has.
    status: &'static str,
    number: i64,
    /// What was counted.
    noun: &'static str,
    title: Markup,
    /// Whose messages these are, what waits for them, and since when.
    facts: Markup,
    repair: Markup,
}

impl Card {
    fn render(&self) -> Markup {
        html! {
            li.(self.status) {
                p.count { strong { (grouped(self.number)) } " " (self.noun) }
                div { h3 { (self.title) } p.facts { (self.facts) } }
                div.repair { (self.repair) }
            }
        }
    }
}

/// The messages of a consumer that have failed with the same error.
fn failure(session: &Session, row: &Row) -> Card {
    let (number, contexts): (i64, i64) = (row.get("messages"), row.get("contexts"));
    let [status, kind, consumer, error] =
        ["status", "kind", "name", "error"].map(|it| row.get::<_, String>(it));
    let is_dead = status == "dead";
    let filter = Filter {
        status,
        kind,
        name: consumer,
        error,
        ..Filter::default()
    };
    let href = match number {
        1 => format!("/messages/{}", row.get::<_, i64>("id")),
        _ => link(&filter),
    };
    Card {
        status: if is_dead { "dead" } else { "retry" },
        number,
        noun: match (is_dead, number) {
            (true, 1) => "dead letter",
            (true, _) => "dead letters",
            (false, _) => "to be retried",
        },
        title: html! { a.short href=(href) { (name(row, "title")) } },
        facts: html! {
            strong { (name(row, "name")) }
            @if contexts > 0 {
                " · blocks " (plural(contexts, "context")) " with " (plural(row.get("waiting"), "waiting message"))
            }
            " · " @if number > 1 { "last " } (time(row.get("time"))) " ago"
        },
        repair: html! {
            @if session.may_act {
                form method="post" action=(on_overview(&filter)) {
                    @let about = row.get("title");
                    @if is_dead {
                        // A retry does not help a message that its sequence has rejected.
                        (button_for_all(if row.get("are_rejected") { &FORCE } else { &RETRY }, number, about))
                        (button_for_all(&SKIP, number, about))
                    } @else {
                        (labelled(&RETRY, &format!("Retry {} now", grouped(number)), "all", about))
                    }
                }
            }
        },
    }
}

/// The contexts of a sequence that wait for a message that has not arrived.
async fn absence(session: &Session, row: &Row) -> Result<Card, tokio_postgres::Error> {
    let (sequence, number): (&str, i64) = (row.get("name"), row.get("contexts"));
    let is_gap = row.get::<_, &str>("cause") == "gap";
    let ids: Vec<i64> = row.get("oldest");
    let oldest = session.contexts(LISTED, &[&ids]).await?;
    let waiting = list("waiting", "", sequence);
    let href = match ids[..] {
        [id] => format!("/contexts/{id}"),
        _ => waiting.clone(),
    };
    let filter = Filter {
        name: sequence.to_owned(),
        ..Filter::default()
    };
    Ok(Card {
        status: "waiting",
        number,
        noun: match (is_gap, number) {
            (true, 1) => "gap",
            (true, _) => "gaps",
            (false, 1) => "context",
            (false, _) => "contexts",
        },
        title: html! {
            @for context in &oldest {
                span.short {
                    a href={ "/contexts/" (context.get::<_, i64>("id")) } { (name(context, "context_id")) }
                    @if is_gap { " is missing " } @else { " waits for " } (awaited(context.get("cause")))
                }
            }
            @if number > ids.len() as i64 { a href=(waiting) { "and " (grouped(number - ids.len() as i64)) " more" } }
        },
        facts: html! {
            strong { bdi { (sequence) } } " · " (plural(row.get("waiting"), "waiting message"))
            " · for " (time(row.get("since"))) " · ask the producer to resend it"
        },
        repair: html! {
            a.button href=(href) { "Show what waits" }
            @if is_gap && session.may_act {
                form method="post" action=(on_overview(&filter)) { (button_for_all(&SKIP_GAP, number, sequence)) }
            }
        },
    })
}

/// The due messages of a consumer whose workers are behind, or gone.
fn unfetched(row: &Row) -> Card {
    let [ready, overdue] = ["ready", "overdue"].map(|it| row.get::<_, i64>(it));
    let status = if ready > 0 { "ready" } else { "overdue" };
    Card {
        status: "overdue",
        number: ready + overdue,
        noun: "not fetched",
        title: html! { "No worker polls, or the workers are behind" },
        facts: html! { strong { (name(row, "name")) } " · due for " (time(row.get("ready_since"))) },
        repair: html! { a.button href=(list(status, "", row.get("name"))) { "Show what is due" } },
    }
}

/// Dead letters come first. Each kind of cause has its own limit, so that a flood of one kind cannot
/// hide another.
pub(crate) async fn causes(session: &Session, owners: &[Row], blocked: &[Row]) -> Page {
    let failed = |row: &Row| ["dead", "retry", "overdue"].map(|it| row.get::<_, i64>(it));
    let by_error = owners.iter().flat_map(failed).sum::<i64>() <= GROUPED;
    let failures = session.query(FAILURES, &[&by_error]).await?;
    let mut cards: Vec<_> = failures.iter().map(|it| failure(session, it)).collect();
    for row in blocked {
        if row.get::<_, &str>("cause") != "failure" {
            cards.push(absence(session, row).await?);
        }
    }
    let is_late = |row: &&Row| {
        age(row.get("ready_since")).is_some_and(|it| it.as_secs() > LATE)
            && !row.get::<_, bool>("is_paused")
    };
    cards.extend(owners.iter().filter(is_late).map(unfetched));
    let more = failures.first().map_or(0, |row| row.get("groups")) - failures.len() as i64;
    Ok(html! {
        @if cards.is_empty() { p.banner.processed { strong { "Nothing is stuck." } } } @else {
            h2 { "What is stuck, and why" }
            ul.causes { @for card in &cards { (card.render()) } }
            @if more > 0 { p { a href=(list("dead", "", "")) { (plural(more, "more error")) } } }
        }
    })
}
