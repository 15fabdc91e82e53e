//! Why messages are stuck: a card for each error, gap or missing message, with its repair.

use std::cmp::Reverse;

use maud::{Markup, html};
use tokio_postgres::Row;

use crate::{
    actions::{FORCE, SKIP, SKIP_GAP},
    buttons::{Failed, button_for_all},
    database::{Filter, Session},
    layout::{Page, age, awaited, grouped, name, plural, time},
    links::{link, list, on_overview},
    queries::{FAILURES, GROUPED, LISTED},
};

/// After how many seconds a due message counts as not fetched.
const LATE: u64 = 60;

struct Card {
    /// The status whose colour it has.
    status: &'static str,
    number: i64,
    /// How many messages it holds up, including those that wait for them.
    held_up: i64,
    /// What `number` has counted.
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

/// The messages of a consumer that have failed with the same error, or with one of its rare errors.
fn failure(session: &Session, row: &Row) -> Card {
    let [number, poison, errors, contexts, waiting] =
        ["messages", "poison", "errors", "contexts", "waiting"].map(|it| row.get::<_, i64>(it));
    let [status, kind, consumer, error] =
        ["status", "kind", "name", "error"].map(|it| row.get::<_, String>(it));
    let (is_dead, is_folded, is_poison) = (status == "dead", errors > 1, poison == number);
    let filter = Filter {
        status,
        kind,
        name: consumer,
        error: if is_folded { String::new() } else { error },
        ..Filter::default()
    };
    let href = match number {
        1 => format!("/messages/{}", row.get::<_, i64>("id")),
        _ => link(&filter),
    };
    let title = match (is_folded, is_poison, number) {
        (true, ..) => format!("{} different errors", grouped(errors)),
        (_, true, 1) => "This message has crashed a process".to_owned(),
        (_, true, _) => "These messages have crashed a process".to_owned(),
        _ => row.get("title"),
    };
    Card {
        status: if is_dead { "dead" } else { "retry" },
        number,
        held_up: number + waiting,
        noun: match (is_dead, number) {
            (true, 1) => "dead letter",
            (true, _) => "dead letters",
            (false, _) => "to be retried",
        },
        title: html! { a.short href=(href) { bdi { (title) } } },
        facts: html! {
            strong { (name(row, "name")) }
            @if contexts > 0 {
                " · blocks " (plural(contexts, "context")) " with " (plural(waiting, "waiting message"))
            }
            " · " @if number > 1 { "last " } (time(row.get("time"))) " ago"
        },
        repair: html! {
            @if is_folded {
                a.button href=(href) { "Show the errors" }
            } @else {
                @if is_poison { a.button.safe href=(href) { "Inspect" } }
                @if session.may_act { (repair(row, &filter, &title)) }
            }
        },
    }
}

/// The buttons for the messages that have failed with one error.
fn repair(row: &Row, filter: &Filter, about: &str) -> Markup {
    let (number, poison) = (row.get("messages"), row.get("poison"));
    let is_dead = filter.status == "dead";
    html! {
        form method="post" action=(on_overview(filter)) {
            // A retry does not help a message that its sequence has rejected.
            @if is_dead && row.get("are_rejected") {
                (button_for_all(&FORCE, number, about))
            } @else if !is_dead && poison == 0 {
                (Failed { number, poison }.buttons_for(&format!("{} now", grouped(number)), about))
            } @else {
                (Failed { number, poison }.buttons(about))
            }
            @if is_dead || poison == number { (button_for_all(&SKIP, number, about)) }
        }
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
        held_up: row.get("waiting"),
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

/// How many messages of a consumer need only a worker: they neither have failed nor are blocked.
pub(crate) fn backlog(owner: &Row, blocked: &[Row]) -> i64 {
    let unfailed = ["ready", "leased", "overdue", "waiting"].map(|it| owner.get::<_, i64>(it));
    let is_own = |row: &&Row| row.get::<_, &str>("name") == owner.get::<_, &str>("name");
    let blocked = blocked.iter().filter(is_own);
    let blocked: i64 = blocked.map(|row| row.get::<_, i64>("waiting")).sum();
    // The two rows are from different snapshots.
    (unfailed.iter().sum::<i64>() - blocked).max(0)
}

/// The due messages of a consumer whose workers are behind, or gone.
fn unfetched(row: &Row, blocked: &[Row]) -> Card {
    let [ready, overdue] = ["ready", "overdue"].map(|it| row.get::<_, i64>(it));
    let held_up = backlog(row, blocked) - row.get::<_, i64>("leased");
    let behind = held_up - ready - overdue;
    let status = if ready > 0 { "ready" } else { "overdue" };
    Card {
        status: "overdue",
        number: ready + overdue,
        held_up,
        noun: "not fetched",
        title: html! { "No worker polls, or the workers are behind" },
        facts: html! {
            strong { (name(row, "name")) }
            @if behind > 0 { " · " (plural(behind, "more message")) " behind them" }
            " · due for " (time(row.get("ready_since")))
        },
        repair: html! { a.button href=(list(status, "", row.get("name"))) { "Show what is due" } },
    }
}

/// The cause that holds up the most messages comes first. Each kind of cause has its own limit, so that
/// a flood of one kind cannot hide another.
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
    let late = owners.iter().filter(is_late);
    cards.extend(late.map(|row| unfetched(row, blocked)));
    cards.sort_by_key(|it| Reverse(it.held_up));
    let more = failures.first().map_or(0, |row| row.get("cards")) - failures.len() as i64;
    Ok(html! {
        @if cards.is_empty() { p.banner.processed { strong { "Nothing is stuck." } } } @else {
            h2 { "What is stuck, and why" }
            ul.causes { @for card in &cards { (card.render()) } }
            @if more > 0 { p { a href=(list("dead", "", "")) { (plural(more, "more error")) } } }
        }
    })
}
