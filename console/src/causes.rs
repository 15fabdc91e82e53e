//! Why messages are stuck: a card for each error, gap or missing message, with its repair.

use std::{cmp::Reverse, ptr, time::SystemTime};

use maud::{Markup, html};
use tokio_postgres::{Error, Row};

use crate::{
    actions::{FORCE_IN_ORDER, SKIP, SKIP_GAP},
    buttons::{Failed, button_for_all},
    database::{Filter, Session},
    layout::{Page, age, awaited, example, grouped, name, plural, time},
    left_out::LeftOut,
    links::{link, list, on_overview},
    picture::claim_repair,
    queries::{BEGAN, CHECKED, FAILURES, GROUPED, LISTED, RETRYABLE},
    trials::{Report, Results, Trials, Verdict},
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
    /// The paragraphs below the facts.
    notes: Markup,
    repair: Markup,
    /// How the newest trial went.
    trial: Option<Markup>,
}

impl Card {
    fn render(&self) -> Markup {
        html! {
            li.(self.status) {
                p.count { strong { (grouped(self.number)) } " " (self.noun) }
                div { h3 { (self.title) } p.facts { (self.facts) } (self.notes) }
                div.repair { (self.repair) }
                @if let Some(trial) = &self.trial { (trial) }
            }
        }
    }
}

/// The cards that stay together, because they have the same cause.
type Cause = Vec<Card>;

/// Returns which messages a row of `FAILURES` has counted.
fn filter(row: &Row) -> Filter {
    let [status, kind, name, error] = ["status", "kind", "name", "error"].map(|it| row.get(it));
    let is_folded = row.get::<_, i64>("errors") > 1;
    Filter {
        status,
        kind,
        name,
        error: if is_folded { String::new() } else { error },
        ..Filter::default()
    }
}

fn held_up(row: &Row) -> i64 {
    row.get::<_, i64>("messages") + row.get::<_, i64>("waiting")
}

/// The dead letters of a consumer that have one error, and the messages that it still retries with that error.
struct Failures<'a> {
    /// One or two rows of `FAILURES`, the one that holds up more first.
    rows: Vec<&'a Row>,
    /// When the newest of them has failed.
    last: Option<SystemTime>,
    trial: Option<Report<'a>>,
}

impl<'a> Failures<'a> {
    fn group(rows: &'a [Row], results: &'a Results) -> Vec<Self> {
        let cause = |row: &Row| {
            let Filter { name, error, .. } = filter(row);
            (name, error)
        };
        let mut groups: Vec<Vec<&Row>> = Vec::new();
        for row in rows {
            match groups.iter_mut().find(|it| cause(it[0]) == cause(row)) {
                Some(group) => group.push(row),
                None => groups.push(vec![row]),
            }
        }
        let with_trial = |rows: Vec<&'a Row>| {
            let last = rows.iter().map(|row| row.get("time")).max();
            let trial = rows
                .iter()
                .find_map(|row| results.about(&filter(row), last));
            Self { rows, last, trial }
        };
        groups.into_iter().map(with_trial).collect()
    }

    /// Returns whether a row needs no card, because the report of a trial has all its messages. The card
    /// that shows a report stays, and so does the warning of a poison message.
    fn is_reported(row: &Row, all: &[Self]) -> bool {
        let Filter {
            status,
            name,
            error,
            ..
        } = filter(row);
        let reports_it = |trial: &Report| {
            let failures = trial.failures();
            let own = failures
                .filter(|it| it.status == status && it.consumer == name && it.error == error);
            own.count() as i64 == row.get::<_, i64>("messages")
        };
        let shows_report = |it: &Self| it.trial.is_some() && ptr::eq(it.rows[0], row);
        row.get::<_, i64>("poison") == 0
            && !all.iter().any(shows_report)
            && all
                .iter()
                .filter_map(|it| it.trial.as_ref())
                .any(reports_it)
    }

    /// Says when the first and the last of them failed. The first is only known for one group of errors.
    async fn period(&self, session: &Session) -> Result<Markup, Error> {
        let (ids, error): (Vec<i64>, &str) = (self.rows[0].get("ids"), self.rows[0].get("error"));
        let began = session.query(BEGAN, &[&ids, &error]).await?;
        Ok(html! {
            @if let Some(began) = began.first() {
                @let [earliest, latest] = ["earliest", "latest"].map(|it| began.get::<_, &str>(it));
                "First failure "
                @if earliest == latest { time { (latest) " UTC" } " (" (time(began.get("time"))) " ago)" }
                @else { "between " time { (earliest) } " and " time { (latest) " UTC" } }
                " · " span.last { "last " (time(self.last)) " ago" }
            } @else {
                "Last " (time(self.last)) " ago"
            }
        })
    }

    /// The first card has the period and the trial of all.
    async fn cards(&self, session: &Session, all: &[Self]) -> Result<Cause, Error> {
        let verdict = self.trial.as_ref().map(Report::verdict);
        let (reported, shown): (Vec<&Row>, Vec<&Row>) = self
            .rows
            .iter()
            .partition(|row| Self::is_reported(row, all));
        let mut cards = Cause::new();
        for row in shown {
            let can_retry = can_retry(session, row).await?;
            cards.push(failure(session, row, verdict, can_retry));
        }
        if let Some(first) = cards.first_mut() {
            first.held_up += reported.into_iter().map(held_up).sum::<i64>();
            first.facts = html! { (first.facts) " " br; (self.period(session).await?) };
            first.trial = self.trial.as_ref().map(Report::render);
        }
        Ok(cards)
    }
}

/// Returns whether a retry is worth offering for a row of `FAILURES`. Without `ids`, there is no telling.
async fn can_retry(session: &Session, row: &Row) -> Result<bool, Error> {
    let ids: Vec<i64> = row.get("ids");
    if !row.get::<_, bool>("are_rejected") || ids.is_empty() {
        return Ok(true);
    }
    let retryable = session.query(RETRYABLE, &[&ids, &CHECKED]).await?;
    Ok(!retryable.is_empty())
}

/// The messages of a consumer that have failed with the same error, or with one of its rare errors.
fn failure(session: &Session, row: &Row, verdict: Option<Verdict>, can_retry: bool) -> Card {
    let [number, poison, errors, contexts, waiting] =
        ["messages", "poison", "errors", "contexts", "waiting"].map(|it| row.get::<_, i64>(it));
    let filter = filter(row);
    let (is_dead, is_folded, is_poison) = (filter.status == "dead", errors > 1, poison == number);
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
        held_up: held_up(row),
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
        },
        repair: html! {
            @if is_folded {
                a.button href=(href) { "Show the errors" }
            } @else {
                @if is_poison { a.button.safe href=(href) { "Inspect" } }
                @if session.may_act { (repair(row, &filter, &title, verdict, can_retry)) }
            }
        },
        notes: html! {
            @if !is_folded && !is_poison { (example(row, &title)) }
            @if let Some(text) = LeftOut::of(row).explanation() { p.facts { (text) } }
            @if !can_retry && number > CHECKED {
                p.facts {
                    "A retry would not help the newest " (grouped(CHECKED)) ". The older ones were not checked: "
                    a href=(href) { "retry them from their list" } "."
                }
            }
        },
        trial: None,
    }
}

/// The buttons for the messages that have failed with one error.
fn repair(
    row: &Row,
    filter: &Filter,
    about: &str,
    verdict: Option<Verdict>,
    can_retry: bool,
) -> Markup {
    let (number, poison): (i64, i64) = (row.get("messages"), row.get("poison"));
    let failed = Failed {
        number: number - LeftOut::of(row).total(),
        poison,
        verdict,
    };
    let is_dead = filter.status == "dead";
    html! {
        form method="post" action=(on_overview(filter)) {
            @if is_dead && row.get("are_rejected") {
                @if can_retry { (failed.buttons(about)) }
                @if failed.number > 0 { (button_for_all(&FORCE_IN_ORDER, failed.number, about)) }
            } @else if !is_dead && poison == 0 {
                (failed.buttons_for(&format!("{} now", grouped(number)), about))
            } @else {
                (failed.buttons(about))
            }
            @if is_dead || poison == number { (button_for_all(&SKIP, number, about)) }
        }
    }
}

/// The contexts of a sequence that wait for a message that has not arrived, or was only claimed.
async fn absence(session: &Session, row: &Row) -> Result<Card, Error> {
    let (sequence, number): (&str, i64) = (row.get("name"), row.get("contexts"));
    let [is_gap, is_claimed] = ["gap", "claimed"].map(|it| row.get::<_, &str>("cause") == it);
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
            " · for " (time(row.get("since")))
            @if !is_claimed { " · ask the producer to resend it" }
        },
        repair: html! {
            a.button href=(href) { "Show what waits" }
            @if is_gap && session.may_act {
                form method="post" action=(on_overview(&filter)) { (button_for_all(&SKIP_GAP, number, sequence)) }
            }
        },
        notes: html! { @if is_claimed { p.facts { (claim_repair()) } } },
        trial: None,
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
        notes: html! {},
        trial: None,
    }
}

/// The cause that holds up the most messages comes first. Each kind of cause has its own limit, so that
/// a flood of one kind cannot hide another.
pub(crate) async fn causes(
    session: &Session,
    trials: &Trials,
    owners: &[Row],
    blocked: &[Row],
) -> Page {
    let failed = |row: &Row| ["dead", "retry", "overdue"].map(|it| row.get::<_, i64>(it));
    let by_error = owners.iter().flat_map(failed).sum::<i64>() <= GROUPED;
    let results = trials.results(session).await?;
    let (consumers, errors) = results.causes();
    let failures = session
        .query(FAILURES, &[&by_error, &consumers, &errors])
        .await?;
    let groups = Failures::group(&failures, &results);
    let mut causes: Vec<Cause> = Vec::new();
    for group in &groups {
        causes.push(group.cards(session, &groups).await?);
    }
    for row in blocked {
        if row.get::<_, &str>("cause") != "failure" {
            causes.push(vec![absence(session, row).await?]);
        }
    }
    let is_late = |row: &&Row| {
        age(row.get("ready_since")).is_some_and(|it| it.as_secs() > LATE)
            && !row.get::<_, bool>("is_paused")
    };
    let late = owners.iter().filter(is_late);
    causes.extend(late.map(|row| vec![unfetched(row, blocked)]));
    causes.sort_by_key(|cards| Reverse(cards.iter().map(|it| it.held_up).sum::<i64>()));
    let cards: Vec<_> = causes.into_iter().flatten().collect();
    let more = failures.first().map_or(0, |row| row.get("cards")) - failures.len() as i64;
    Ok(html! {
        @if cards.is_empty() { p.banner.processed { strong { "Nothing is stuck." } } } @else {
            h2 { "What is stuck, and why" }
            ul.causes { @for card in &cards { (card.render()) } }
            @if more > 0 { p { a href=(list("dead", "", "")) { (plural(more, "more error")) } } }
        }
    })
}
