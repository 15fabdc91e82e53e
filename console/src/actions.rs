//! What the buttons do: they call the functions for operators, and say what happened.

use std::time::{Duration, Instant};

use axum::http::{Method, StatusCode};
use futures_util::{StreamExt, future::ready, stream};
use maud::{Markup, html};
use tokio_postgres::Row;

use crate::{
    database::{Filter, Session},
    layout::{Instead, describe, name, plural},
    queries::{CONTEXT, QUEUE, SUCCESSORS},
};

/// A function for operators.
pub(crate) struct Action {
    /// The function's name without `inbox_`.
    pub(crate) name: &'static str,
    pub(crate) button: &'static str,
    /// What the function has done, and to what.
    done: (&'static str, &'static str),
    /// What the operator must confirm. Empty if the change does no harm.
    warning: &'static str,
    /// Which messages can be changed.
    pub(crate) statuses: &'static [&'static str],
}

impl Action {
    fn count(&self, number: usize) -> String {
        plural(number as i64, self.done.1)
    }

    /// Returns whether the function takes a sequence instance, and not a message.
    fn is_for_instance(&self) -> bool {
        self.statuses.is_empty()
    }
}

pub(crate) const RETRY: Action = Action {
    name: "retry",
    button: "Retry",
    done: ("Retried", "message"),
    warning: "",
    statuses: &["dead", "overdue", "retry"],
};

pub(crate) const FORCE: Action = Action {
    name: "force",
    button: "Process now",
    done: ("Forced", "message"),
    warning: "Consumers process it now, even if its predecessors are missing.",
    statuses: &["dead", "overdue", "retry", "waiting"],
};

pub(crate) const SKIP: Action = Action {
    name: "skip",
    button: "Skip",
    done: ("Skipped", "message"),
    warning: "A skipped message is never processed. Its payload is deleted, and its successors stop waiting.",
    statuses: &["dead", "overdue", "retry", "ready", "leased", "waiting"],
};

pub(crate) const FORCE_ALL: Action = Action {
    name: "force_all",
    button: "Process all now",
    done: ("Forced", "context"),
    warning: "Consumers process all its messages now, even if predecessors are missing.",
    statuses: &[],
};

pub(crate) const SKIP_GAP: Action = Action {
    name: "skip_gap",
    button: "Skip the gap",
    done: ("Skipped", "gap"),
    warning: "If the missing messages arrive later, they are rejected.",
    statuses: &[],
};

pub(crate) const CLOSE: Action = Action {
    name: "close",
    button: "Close",
    done: ("Closed", "context"),
    warning: "Its waiting messages become dead letters, and no other message can wait in it.",
    statuses: &[],
};

const ACTIONS: [Action; 6] = [RETRY, FORCE, SKIP, FORCE_ALL, SKIP_GAP, CLOSE];

/// How long a request may go on. What is left then has not been changed.
const LIMIT: Duration = Duration::from_secs(20);

/// How many messages a question names.
const NAMED: usize = 10;

fn field<'a>(form: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let (_, value) = form.iter().find(|it| it.0 == name)?;
    Some(value)
}

/// Does what a form asks for, and returns what has happened. Its button has the name of an action.
/// The button's value is a message or an instance, `selected`, or `all` for all messages of the
/// filter. Nothing happens if a page is only opened.
pub(crate) async fn act(
    session: &Session,
    method: Method,
    form: &[(String, String)],
    filter: &Filter,
) -> Result<String, Instead> {
    if method != Method::POST {
        return Ok(String::new());
    }
    let chosen = ACTIONS
        .iter()
        .find_map(|action| Some((action, field(form, action.name)?)));
    let Some((action, target)) = chosen else {
        let reason = "The form has no action.";
        return Err(Instead::error(StatusCode::BAD_REQUEST, reason));
    };
    if !session.may_act {
        let reason =
            "This console is read-only. Use a role with operator access, without --read-only.";
        return Err(Instead::error(StatusCode::FORBIDDEN, reason));
    }
    // What has changed since the question was asked was not meant.
    let until = field(form, "until").unwrap_or(&session.time);
    let targets = match target {
        "all" => session.targets(filter, action.statuses, until).await?,
        "selected" => {
            let selected = form.iter().filter(|(name, _)| name == "target");
            // Forms of version 0.3.0 have several targets in one field.
            selected
                .flat_map(|(_, it)| it.split(' '))
                .map(str::to_owned)
                .collect()
        }
        _ => vec![target.to_owned()],
    };
    if targets.is_empty() {
        return Ok("No message is selected.".to_owned());
    }
    if !action.warning.is_empty() && field(form, "confirmed").is_none() {
        let details = details(session, action, &targets).await?;
        let question = html! {
            form.question method="post" {
                h1 { (action.button) ": " (action.count(targets.len())) "?" }
                (details)
                p { (action.warning) " This cannot be undone." }
                @if target == "all" {
                    input type="hidden" name="until" value=(until);
                } @else {
                    @for target in &targets { input type="hidden" name="target" value=(target); }
                }
                input type="hidden" name="confirmed" value="yes";
                @let value = if target == "all" { "all" } else { "selected" };
                button.danger name=(action.name) value=(value) { (action.button) }
                " " a href="" { "Cancel" }
            }
        };
        return Err(Instead(StatusCode::OK, question));
    }
    Ok(run(session, action, targets).await)
}

/// Names the targets of an action, and what happens next.
async fn details(
    session: &Session,
    action: &Action,
    targets: &[String],
) -> Result<Markup, Instead> {
    let ids = targets.iter().take(NAMED);
    let ids = ids.filter_map(|target| target.split('/').next()?.parse().ok());
    let ids: Vec<i64> = ids.collect();
    let Some(&first) = ids.first() else {
        let reason = "The form has no valid target.";
        return Err(Instead::error(StatusCode::BAD_REQUEST, reason));
    };
    if action.is_for_instance() {
        let contexts = session.query(CONTEXT, &[&first]).await?;
        let queue = session.query(QUEUE, &[&first]).await?;
        return Ok(html! {
            @for context in &contexts {
                p { (name(context, "sequence_name")) " " strong { (name(context, "context_id")) } ": "
                    (context.get::<_, i64>("waiting")) " waiting, "
                    (context.get::<_, i64>("ready")) " ready, "
                    (context.get::<_, i64>("failed")) " failed." }
                @if action.name == SKIP_GAP.name { (gap(context, &queue)) }
            }
        });
    }
    let messages = session.stored(&ids).await?;
    let successors = match (action.name, targets) {
        ("skip", [_]) => session.query(SUCCESSORS, &[&first]).await?,
        _ => Vec::new(),
    };
    Ok(html! {
        ul {
            @for row in &messages {
                li {
                    strong { (name(row, "message_type")) " " (name(row, "idempotence_id")) }
                    @if row.get::<_, Option<i64>>("sequence_instance_id").is_some() {
                        ", context " (name(row, "context_id"))
                    }
                    @if let Some(position) = row.get::<_, Option<i64>>("position") {
                        ", position " (position)
                    }
                }
            }
            @if targets.len() > NAMED { li { "and " (targets.len() - NAMED) " more" } }
        }
        @if !successors.is_empty() {
            p {
                "These messages wait for it: "
                @for (index, row) in successors.iter().enumerate() {
                    @if index > 0 { ", " }
                    (name(row, "message_type")) " " (name(row, "idempotence_id"))
                }
                "."
            }
        }
    })
}

/// Says which positions are skipped, and which message is processed next.
fn gap(context: &Row, queue: &[Row]) -> Markup {
    let next: Option<i64> = context.get("next_position");
    let stored = queue
        .iter()
        .find(|row| row.get::<_, Option<i64>>("position") >= next);
    let Some((next, row)) = next.zip(stored) else {
        return html! {};
    };
    let position: Option<i64> = row.get("position");
    let last = position.unwrap_or(next) - 1;
    html! {
        p {
            "Position " (next) @if last > next { " to " (last) } " is skipped. Then position "
            (last + 1) " is processed: " (name(row, "message_type")) " " (name(row, "idempotence_id")) "."
        }
    }
}

/// What an action did to one target.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Done,
    Refused,
    Stale,
    Failed(String),
    TimedOut,
}

impl Outcome {
    fn report(&self, action: &Action, number: usize) -> String {
        let (done, targets) = (action.done.0, action.count(number));
        let not_done = format!("{targets} could not be {}", done.to_lowercase());
        match self {
            Self::Done => format!("{done} {targets}."),
            Self::Refused if action.name == RETRY.name => {
                format!("{not_done}. Fix the cause of the rejection, or use “Process now”.")
            }
            Self::Refused => format!("{not_done} in the current state."),
            Self::Stale => format!("{targets} had already changed."),
            Self::Failed(error) => format!("{not_done}: {error}"),
            Self::TimedOut => format!("{not_done} within the time limit. Repeat the action."),
        }
    }
}

/// Changes each message in a transaction of its own, so that consumers wait only for a moment.
/// Returns what has happened.
async fn run(session: &Session, action: &Action, targets: Vec<String>) -> String {
    let total = targets.len();
    let change = async |target: String| {
        let act = || session.act(action.name, action.is_for_instance(), &target);
        let mut result = act().await;
        if matches!(result, Ok(Some(false))) {
            // Either its state does not allow this, or it changed while the call waited for its lock.
            result = act().await;
        }
        match result {
            Ok(Some(true)) => Outcome::Done,
            Ok(Some(false)) => Outcome::Refused,
            Ok(None) => Outcome::Stale,
            Err(error) => Outcome::Failed(describe(&error)),
        }
    };
    let start = Instant::now();
    let in_time = stream::iter(targets).take_while(|_| ready(start.elapsed() < LIMIT));
    let mut results: Vec<_> = in_time.map(change).buffered(20).collect().await;
    results.resize(total, Outcome::TimedOut);
    results.sort_unstable();
    let groups = results.chunk_by(|one, other| one == other);
    let sentences = groups.map(|it| it[0].report(action, it.len()));
    sentences.collect::<Vec<_>>().join(" ")
}
