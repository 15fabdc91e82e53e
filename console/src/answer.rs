//! The headline of a context: what it waits for, and what has gone wrong in it.

use maud::{Html, html};

use crate::{
    condition::Condition,
    layout::plural,
    picture::{ONLY_CLAIMED, claim_repair, is_by_arrival},
    rows::{Context, DeclaredType, Message, Queued},
};

/// How many messages of each kind the headline names.
const NAMED: usize = 3;

/// The statuses in which a message holds back those behind it.
const HOLDING: [&str; 5] = ["leased", "ready", "overdue", "retry", "dead"];

/// Says why a message type or position blocks its context.
fn reason(status: &str, error: Option<&str>) -> String {
    let error = error.and_then(|error| error.lines().next());
    let error = error.map(|error| format!(" ({error})")).unwrap_or_default();
    match status {
        "dead" => format!("has failed{error}"),
        "retry" => format!("will be retried{error}"),
        "overdue" => format!("can be retried, but no consumer has fetched it{error}"),
        "ready" => "is ready, but no consumer has fetched it".to_owned(),
        "leased" => "is leased to a worker".to_owned(),
        "waiting" => "is queued".to_owned(),
        "claimed" | "only-claimed" => ONLY_CLAIMED.to_owned(),
        _ => "has not arrived".to_owned(),
    }
}

fn title(message_type: &str, id: &str) -> Html {
    html! { strong { bdi { (message_type) } " " bdi { (id) } } }
}

fn cause(name: &str, status: &str, error: Option<&str>) -> Html {
    html! { strong { bdi { (name) } } ", which " bdi { (reason(status, error)) } }
}

/// What the waiting messages need, apart from each other.
fn needed_types(types: &[DeclaredType]) -> Option<Html> {
    let find = |name: &str| types.iter().find(|it| it.name == name);
    let is_missing =
        |name: &str| find(name).is_some_and(|it| it.is_needed && it.status != "waiting");
    let mut parts = Vec::new();
    for waiting in types.iter().filter(|it| it.has_waiting) {
        let own = waiting.condition.as_ref().map(Condition::of);
        match own.and_then(|it| it.rest(&is_missing)) {
            Some(rest) => parts.push(rest),
            // With keepOrder, it waits for an earlier message of its type.
            None if waiting.status != "waiting" => {
                parts.push(Condition::Predecessor(waiting.name.clone()))
            }
            None => {}
        }
    }
    let explained = |name: &str| {
        html! { @if let Some(it) = find(name) { (cause(name, &it.status, it.error.as_deref())) } }
    };
    Some(
        Condition::All(parts)
            .rest(&|_| true)?
            .render(",", &explained),
    )
}

/// Names what the waiting messages of a context wait for.
fn obstacle(context: &Context, types: &[DeclaredType], queue: &[Queued]) -> Option<Html> {
    if let Some(next) = context.next_position {
        let message = queue.iter().find(|it| it.position == Some(next));
        let (status, error) =
            message.map_or(("missing", None), |it| (&it.status, it.error.as_deref()));
        Some(cause(&format!("position {next}"), status, error))
    } else if is_by_arrival(context) {
        let is_skipping = context.on_failure.as_deref() == Some("skip");
        let holds =
            |it: &&Queued| HOLDING.contains(&&*it.status) && !(is_skipping && it.status == "dead");
        let first = queue.iter().find(holds)?;
        let name = format!("{} {}", first.message_type, first.idempotence_id);
        Some(cause(&name, &first.status, first.error.as_deref()))
    } else {
        needed_types(types)
    }
}

/// Says what the next messages of a context are doing, if it has any.
pub(crate) fn progress(
    context: &Context,
    types: &[DeclaredType],
    queue: &[Queued],
) -> Option<Html> {
    if context.waiting > 0 {
        return Some(html! { "It waits for " (obstacle(context, types, queue)?) "." });
    }
    let next = queue.iter().filter(|it| HOLDING.contains(&&*it.status));
    let next: Vec<_> = next.take(NAMED).collect();
    let sentence = html! {
        @for (index, it) in next.iter().enumerate() {
            @if index > 0 { "; " }
            (title(&it.message_type, &it.idempotence_id)) " " bdi { (reason(&it.status, it.error.as_deref())) }
        }
        "."
    };
    (!next.is_empty()).then_some(sentence)
}

/// What there is to say if no message is stuck or under way.
fn state(context: &Context) -> &'static str {
    let has_skipped = context.skipped_messages > 0 || !context.skipped.is_empty();
    match context.state.as_str() {
        _ if context.waiting > 0 => "Its messages are queued for the next poll.",
        "OPEN" => "Nothing is stuck. The next message has not arrived yet.",
        "CLOSED" if context.closed_by_operator => "An operator has closed this context.",
        "CLOSED" if has_skipped => "This context has ended, but not all of it was processed.",
        "CLOSED" => "This context is complete.",
        _ => "This context expired before it was complete.",
    }
}

fn skipped(context: &Context, finished: &[Message]) -> Html {
    let named = finished.iter().filter(|it| it.status == "skipped");
    let named: Vec<_> = named.take(NAMED).collect();
    html! {
        @for it in &named { " " (title(&it.message_type, &it.idempotence_id)) " was skipped." }
        @if context.skipped_messages > named.len() as i64 {
            " In all, it has " (plural(context.skipped_messages, "skipped message")) "."
        }
    }
}

/// `stored` and `finished` are the first pages of its messages.
pub(crate) fn headline(
    context: &Context,
    types: &[DeclaredType],
    queue: &[Queued],
    stored: &[Message],
    finished: &[Message],
) -> Html {
    let progress = progress(context, types, queue);
    // A dead letter that was rejected, or whose position has passed, is in nobody's way and so not in the queue.
    let is_covered = |message: &Message| {
        let is_same = |it: &Queued| {
            it.message_type == message.message_type && it.idempotence_id == message.idempotence_id
        };
        progress.is_some() && queue.iter().any(is_same)
    };
    let dead = stored
        .iter()
        .filter(|it| it.status == "dead" && !is_covered(it));
    let dead: Vec<_> = dead.take(NAMED).collect();
    html! {
        p.answer {
            @match &progress {
                Some(progress) => (progress),
                None if dead.is_empty() => (state(context)),
                None => {}
            }
            @for it in dead {
                " " (title(&it.message_type, &it.idempotence_id)) " is a dead letter"
                @if let Some(error) = it.error.as_ref().and_then(|it| it.lines().next()) { " (" bdi { (error) } ")" }
                "."
            }
            (skipped(context, finished))
        }
        @if types.iter().any(|it| it.status == "only-claimed") { p { (claim_repair()) } }
    }
}
