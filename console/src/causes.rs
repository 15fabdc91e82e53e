//! Why messages are stuck: a card for each error, gap or missing message, with its repair.

use std::{cmp::Reverse, ptr, time::SystemTime};

use maud::{Html, html};
use tokio_postgres::Error;

use crate::{
    actions::{FORCE_IN_ORDER, SKIP, SKIP_GAP},
    buttons::{Failed, button_for_all, form_for_all},
    condition::awaited,
    database::Session,
    filter::Filter,
    layout::{Page, age, example, grouped, plural, time},
    left_out::LeftOut,
    links::{link, list, on_overview},
    picture::claim_repair,
    queries::{CHECKED, GROUPED},
    rows::{Blocked, ErrorText, FailureGroup, Owner},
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
    title: Html,
    /// Whose messages these are, what waits for them, and since when.
    facts: Html,
    /// The paragraphs below the facts.
    notes: Html,
    repair: Html,
    /// How the newest trial went.
    trial: Option<Html>,
}

impl Card {
    fn render(&self) -> Html {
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

impl FailureGroup {
    fn is_dead(&self) -> bool {
        self.status == "dead"
    }

    /// Returns whether it has the rare errors of its consumer, and not a single one.
    fn is_folded(&self) -> bool {
        self.errors > 1
    }

    /// Returns its consumer and its error, as a filter names them.
    fn cause(&self) -> (&str, &str) {
        (&self.name, if self.is_folded() { "" } else { &self.error })
    }

    /// Returns which messages it has counted.
    fn filter(&self) -> Filter {
        let (name, error) = self.cause();
        Filter {
            status: self.status.clone(),
            kind: self.kind.clone(),
            name: name.to_owned(),
            error: error.to_owned(),
            ..Filter::default()
        }
    }

    fn held_up(&self) -> i64 {
        self.messages + self.waiting
    }

    fn left_out(&self) -> LeftOut {
        LeftOut {
            without_id: self.without_id,
            without_payload: self.without_payload,
        }
    }
}

/// The dead letters of a consumer that have one error, and the messages that it still retries with that error.
struct Failures<'a> {
    /// One or two, the one that holds up more first.
    groups: Vec<&'a FailureGroup>,
    /// When the newest of them has failed.
    last: Option<SystemTime>,
    trial: Option<Report<'a>>,
}

impl<'a> Failures<'a> {
    fn by_cause(groups: &'a [FailureGroup], results: &'a Results) -> Vec<Self> {
        let mut causes: Vec<Vec<&FailureGroup>> = Vec::new();
        for group in groups {
            match causes.iter_mut().find(|it| it[0].cause() == group.cause()) {
                Some(cause) => cause.push(group),
                None => causes.push(vec![group]),
            }
        }
        let with_trial = |groups: Vec<&'a FailureGroup>| {
            let last = groups.iter().map(|it| it.time).max();
            let trial = groups
                .iter()
                .find_map(|it| results.about(&it.filter(), last));
            Self {
                groups,
                last,
                trial,
            }
        };
        causes.into_iter().map(with_trial).collect()
    }

    /// Returns whether a group needs no card, because the report of a trial has all its messages. The card
    /// that shows a report stays, and so does the warning of a poison message.
    fn is_reported(group: &FailureGroup, all: &[Self]) -> bool {
        let reports_it = |trial: &Report| {
            let failures = trial.failures();
            let own = failures.filter(|it| {
                it.status == group.status && (&*it.consumer, &*it.error) == group.cause()
            });
            own.count() as i64 == group.messages
        };
        let shows_report = |it: &Self| it.trial.is_some() && ptr::eq(it.groups[0], group);
        group.poison == 0
            && !all.iter().any(shows_report)
            && all
                .iter()
                .filter_map(|it| it.trial.as_ref())
                .any(reports_it)
    }

    /// Says when the first and the last of them failed. The first is only known for one group of errors.
    async fn period(&self, session: &Session) -> Result<Html, Error> {
        let FailureGroup { ids, error, .. } = self.groups[0];
        let first = session.first_failure(ids, error).await?;
        Ok(html! {
            @if let Some(first) = first {
                "First failure "
                @if first.earliest == first.latest { time { (first.latest) " UTC" } " (" (time(Some(first.time))) " ago)" }
                @else { "between " time { (first.earliest) } " and " time { (first.latest) " UTC" } }
                " · " span.last { "last " (time(self.last)) " ago" }
            } @else {
                "Last " (time(self.last)) " ago"
            }
        })
    }

    /// The first card has the period and the trial of all.
    async fn cards(&self, session: &Session, all: &[Self]) -> Result<Cause, Error> {
        let verdict = self.trial.as_ref().map(Report::verdict);
        let (reported, shown): (Vec<&FailureGroup>, Vec<_>) = self
            .groups
            .iter()
            .partition(|it| Self::is_reported(it, all));
        let mut cards = Cause::new();
        for group in shown {
            let can_retry = can_retry(session, group).await?;
            let mut texts = match group.title == group.example || group.ids.is_empty() {
                true => Vec::new(),
                false => session.frequent_texts(&group.ids, &group.status).await?,
            };
            // Headlines whose only value is hidden read like the title.
            texts.retain(|it| it.text != group.title);
            cards.push(failure(session, group, &texts, verdict, can_retry));
        }
        if let Some(first) = cards.first_mut() {
            first.held_up += reported.iter().map(|it| it.held_up()).sum::<i64>();
            first.facts = html! { (first.facts) " " br; (self.period(session).await?) };
            first.trial = self.trial.as_ref().map(Report::render);
        }
        Ok(cards)
    }
}

/// Returns whether a retry is worth offering. Without `ids`, there is no telling.
async fn can_retry(session: &Session, group: &FailureGroup) -> Result<bool, Error> {
    if !group.are_rejected || group.ids.is_empty() {
        return Ok(true);
    }
    Ok(session.retryable_message(&group.ids).await?.is_some())
}

/// The messages of a consumer that have failed with the same error, or with one of its rare errors.
fn failure(
    session: &Session,
    group: &FailureGroup,
    texts: &[ErrorText],
    verdict: Option<Verdict>,
    can_retry: bool,
) -> Card {
    let number = group.messages;
    let (is_dead, is_folded, is_poison) =
        (group.is_dead(), group.is_folded(), group.poison == number);
    let href = match number {
        1 => format!("/messages/{}", group.id),
        _ => link(&group.filter()),
    };
    let title = match (is_folded, is_poison, number) {
        (true, ..) => format!("{} different errors", grouped(group.errors)),
        (_, true, 1) => "This message has crashed a process".to_owned(),
        (_, true, _) => "These messages have crashed a process".to_owned(),
        _ => group.title.clone(),
    };
    Card {
        status: if is_dead { "dead" } else { "retry" },
        number,
        held_up: group.held_up(),
        noun: match (is_dead, number) {
            (true, 1) => "dead letter",
            (true, _) => "dead letters",
            (false, _) => "to be retried",
        },
        title: html! { a.short href=(href) { bdi { (title) } } },
        facts: html! {
            strong { bdi { (group.name) } }
            @if group.contexts > 0 {
                " · blocks " (plural(group.contexts, "context")) " with " (plural(group.waiting, "waiting message"))
            }
        },
        repair: html! {
            @if is_folded {
                a.button href=(href) { "Show the errors" }
            } @else {
                @if is_poison { a.button.safe href=(href) { "Inspect" } }
                @if session.may_act { (form_for_all(session, "buttons", &on_overview(&group.filter()), repair(group, &title, verdict, can_retry))) }
            }
        },
        notes: html! {
            @if !is_folded && !is_poison {
                @if texts.is_empty() { (example(&group.example, &title)) }
                @for text in texts { (error_text(session, group, text, can_retry)) }
            }
            @if let Some(text) = group.left_out().explanation() { p.facts { (text) } }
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
fn repair(group: &FailureGroup, about: &str, verdict: Option<Verdict>, can_retry: bool) -> Html {
    let (number, poison) = (group.messages, group.poison);
    let failed = Failed {
        number: number - group.left_out().total(),
        poison,
        verdict,
    };
    let is_dead = group.is_dead();
    html! {
        @if is_dead && group.are_rejected {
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

/// One text of a group, which may have a cause of its own: a missing key is a value like any other.
fn error_text(session: &Session, group: &FailureGroup, text: &ErrorText, can_retry: bool) -> Html {
    let filter = Filter {
        text: text.text.clone(),
        ..group.filter()
    };
    let failed = Failed {
        number: text.messages - text.left_out,
        poison: text.poison,
        verdict: None,
    };
    let retry = failed.button_for_all("plain", &grouped(failed.number), &text.text);
    html! {
        div.text {
            span { (grouped(text.messages)) " × " a href=(link(&filter)) { bdi { (text.text) } } }
            @if session.may_act && can_retry { (form_for_all(session, "buttons", &on_overview(&filter), retry)) }
        }
    }
}

/// The contexts of a sequence that wait for a message that has not arrived, or was only claimed.
async fn absence(session: &Session, blocked: &Blocked) -> Result<Card, Error> {
    let (sequence, number, ids) = (&blocked.name, blocked.contexts, &blocked.oldest);
    let (is_gap, is_claimed) = (blocked.cause == "gap", blocked.cause == "claimed");
    let oldest = session.listed_contexts(ids).await?;
    let waiting = list("waiting", "", sequence);
    let href = match ids[..] {
        [id] => format!("/contexts/{id}"),
        _ => waiting.clone(),
    };
    let filter = Filter {
        name: sequence.clone(),
        ..Filter::default()
    };
    Ok(Card {
        status: "waiting",
        number,
        held_up: blocked.waiting,
        noun: match (is_gap, number) {
            (true, 1) => "gap",
            (true, _) => "gaps",
            (false, 1) => "context",
            (false, _) => "contexts",
        },
        title: html! {
            @for context in &oldest {
                span.short {
                    a href={ "/contexts/" (context.id) } { bdi { (context.context_id) } }
                    @if is_gap { " is missing " } @else { " waits for " } (awaited(&context.cause, &context.conditions, context.awaited_ids.as_ref()))
                }
            }
            @if number > ids.len() as i64 { a href=(waiting) { "and " (grouped(number - ids.len() as i64)) " more" } }
        },
        facts: html! {
            strong { bdi { (sequence) } } " · " (plural(blocked.waiting, "waiting message"))
            " · for " (time(Some(blocked.since)))
            @if !is_claimed { " · ask the producer to resend it" }
        },
        repair: html! {
            a.button href=(href) { "Show what waits" }
            @if is_gap && session.may_act {
                (form_for_all(session, "buttons", &on_overview(&filter), button_for_all(&SKIP_GAP, number, sequence)))
            }
        },
        notes: html! { @if is_claimed { p.facts { (claim_repair()) } } },
        trial: None,
    })
}

/// How many messages of a consumer need only a worker: they neither have failed nor are blocked.
pub(crate) fn backlog(owner: &Owner, blocked: &[Blocked]) -> i64 {
    let unfailed = owner.ready + owner.leased + owner.overdue + owner.waiting;
    let blocked = blocked.iter().filter(|it| it.name == owner.name);
    let blocked: i64 = blocked.map(|it| it.waiting).sum();
    // The two numbers are from different snapshots.
    (unfailed - blocked).max(0)
}

/// The due messages of a consumer whose workers are behind, or gone.
fn unfetched(owner: &Owner, blocked: &[Blocked]) -> Card {
    let (ready, overdue) = (owner.ready, owner.overdue);
    let held_up = backlog(owner, blocked) - owner.leased;
    let behind = held_up - ready - overdue;
    let status = if ready > 0 { "ready" } else { "overdue" };
    Card {
        status: "overdue",
        number: ready + overdue,
        held_up,
        noun: "not fetched",
        title: html! { "No worker polls, or the workers are behind" },
        facts: html! {
            strong { bdi { (owner.name) } }
            @if behind > 0 { " · " (plural(behind, "more message")) " behind them" }
            " · due for " (time(owner.ready_since))
        },
        repair: html! { a.button href=(list(status, "", &owner.name)) { "Show what is due" } },
        notes: html! {},
        trial: None,
    }
}

/// The cause that holds up the most messages comes first. Each kind of cause has its own limit, so that
/// a flood of one kind cannot hide another.
pub(crate) async fn causes(
    session: &Session,
    trials: &Trials,
    owners: &[Owner],
    blocked: &[Blocked],
) -> Page {
    let failed = owners.iter().map(|it| it.dead + it.retry + it.overdue);
    let by_error = failed.sum::<i64>() <= GROUPED;
    let results = trials.results(session).await?;
    let groups = session.failure_groups(by_error, results.causes()).await?;
    let all = Failures::by_cause(&groups, &results);
    let mut causes: Vec<Cause> = Vec::new();
    for failures in &all {
        causes.push(failures.cards(session, &all).await?);
    }
    for contexts in blocked.iter().filter(|it| it.cause != "failure") {
        causes.push(vec![absence(session, contexts).await?]);
    }
    let is_late = |owner: &&Owner| {
        age(owner.ready_since).is_some_and(|it| it.as_secs() > LATE) && !owner.is_paused
    };
    let late = owners.iter().filter(is_late);
    causes.extend(late.map(|owner| vec![unfetched(owner, blocked)]));
    causes.sort_by_key(|cards| Reverse(cards.iter().map(|it| it.held_up).sum::<i64>()));
    let cards: Vec<_> = causes.into_iter().flatten().collect();
    let more = groups.first().map_or(0, |it| it.cards) - groups.len() as i64;
    Ok(html! {
        @if cards.is_empty() { p.banner.processed { strong { "Nothing is stuck." } } } @else {
            h2 { "What is stuck, and why" }
            ul.causes { @for card in &cards { (card.render()) } }
            @if more > 0 { p { a href=(list("dead", "", "")) { (plural(more, "more error")) } } }
        }
    })
}
