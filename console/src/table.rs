//! The table of messages that several pages show, with its buttons.

use std::collections::HashMap;

use maud::{Html, html};
use tokio_postgres::Error;

use crate::{
    actions::{Action, FORCE, FORCE_IN_ORDER, RETRY, SKIP},
    buttons::{button, no_default_button, retry_anyway},
    condition::awaited,
    database::Session,
    layout::{Page, head, time},
    picture::{ONLY_CLAIMED, badge},
    rows::{Message, Payload},
};

/// The status and title of each list: the tabs of the messages, and the columns of the overview.
pub(crate) const LISTS: [(&str, &str); 7] = [
    ("dead", "Dead letters"),
    ("invalid", "Invalid"),
    ("waiting", "Waiting"),
    ("ready", "Ready"),
    ("leased", "Leased"),
    ("overdue", "Retry overdue"),
    ("retry", "Retry scheduled"),
];

pub(crate) const NO_PAYLOAD: &str = "No payload is stored, so have it resent. If you run it without one, \
    the handler gets a tombstone, and the resend is then dropped.";

/// Returns what can be done with a message.
fn actions(session: &Session, message: &Message) -> Vec<&'static Action> {
    let status = message.status.as_str();
    // A retry does not help a message that its sequence still rejects, and nothing else helps one
    // that has only failed. An invalid message can be retried once its type is declared.
    // Without its payload, a failed message can only be forced.
    let needs_force = message.lacks_payload && message.attempts > 0;
    let useless = if message.stays_rejected || needs_force {
        RETRY.name
    } else {
        FORCE.name
    };
    let offers_both =
        status == "waiting" || message.stays_rejected && message.invalid && !needs_force;
    let is_useful = |it: &&Action| it.name != useless || offers_both;
    let possible = [&RETRY, &FORCE, &SKIP].into_iter();
    let possible = possible.filter(|it| session.may_act && it.statuses.contains(&status));
    possible.filter(is_useful).collect()
}

/// Says why a message is still stored.
fn details(message: &Message, payload: Option<&String>) -> Html {
    html! {
        @if let Some(user) = &message.skipped_by {
            div.short { "by " bdi { (user) } @if let Some(reason) = &message.skip_reason { ": " bdi { (reason) } } }
        }
        @if let Some(id) = &message.given_id { div.short { "It has arrived with the id " bdi { (id) } "." } }
        @if message.paused && message.status != "dead" { div { "Its consumer is paused." } }
        @if message.is_poison { div.poison { "It has crashed a process." } }
        @if message.lacks_id { div.poison { "After a retry, a resend runs it again. A retry may also be out of order." } }
        @if message.lacks_payload {
            div.poison { (NO_PAYLOAD) }
        }
        @if let Some(until) = message.leased_until {
            div { "lease expires " (time(Some(until))) }
        } @else if let Some(at) = message.lease_expired_at {
            div { "lease expired " (time(Some(at))) " ago: its handler still runs, or no worker polls" }
        } @else if let Some(waits_for) = &message.waits_for {
            div { "waits for " (awaited(waits_for, message.condition.as_slice(), message.awaited_ids.as_ref())) }
        }
        @for claimed in &message.claimed_predecessors {
            div { bdi { (claimed) } " " (ONLY_CLAIMED) }
        }
        @if let Some(error) = &message.error { span.short { bdi { (error) } } }
        @if message.attempts > 1 { " " small { (message.attempts) " failures" } }
        @if let Some(payload) = payload {
            details { summary { "Payload" } pre { (payload) } }
        }
    }
}

/// Names the sequence of a message whose type does not tell it.
pub(crate) fn of_sequence(sharer: Option<&str>) -> Html {
    html! { @if let Some(sequence) = sharer { " of " bdi { (sequence) } } }
}

fn message_row(message: &Message, actions: &[&Action], payload: Option<&String>) -> Html {
    let target = &message.target;
    let mut label = format!("{} {}", message.message_type, message.idempotence_id);
    if let Some(sequence) = &message.sharer {
        label = format!("{label} of {sequence}");
    }
    let status = if message.invalid {
        "invalid"
    } else {
        &message.status
    };
    let is_risky = message.is_poison || message.lacks_id || message.lacks_payload;
    let context = html! { bdi { (message.context_id.as_deref().unwrap_or_default()) } };
    let title = html! {
        bdi { (message.message_type) } " "
        small {
            bdi { (message.idempotence_id) }
            @if let Some(label) = &message.label { " · " bdi { (label) } }
            (of_sequence(message.sharer.as_deref()))
        }
    };
    html! {
        tr {
            th scope="row" {
                @if !actions.is_empty() {
                    input type="checkbox" name="target" value=(target) aria-label={ "Select " (label) };
                }
                @match message.id {
                    Some(id) => a.short href={ "/messages/" (id) } { (title) },
                    None => span.short { (title) },
                }
            }
            td data-label="Context" {
                @if let Some(id) = message.sequence_instance_id {
                    a.short href={ "/contexts/" (id) } { (context) }
                    @if let Some(position) = message.position {
                        " " small { "position " (position) }
                    }
                } @else if message.context_id.is_some() {
                    span.short { (context) }
                }
            }
            td { (badge(status)) @if status != "leased" { " " small { (time(message.time)) } } }
            td { (details(message, payload)) }
            td.right.actions {
                @for action in actions {
                    @if action.name == RETRY.name && is_risky {
                        (retry_anyway("it", target, &label))
                    } @else {
                        (button(action, target, &label))
                    }
                }
            }
        }
    }
}

/// Returns payloads and headers as text, by message id. They are hidden unless somebody has asked for them.
async fn payloads(session: &Session, messages: &[Message]) -> Result<HashMap<i64, String>, Error> {
    if !(session.wants_payloads && session.may_read_payloads) {
        return Ok(HashMap::new());
    }
    let ids = Vec::from_iter(messages.iter().filter_map(|it| it.id));
    let text = |it: &Payload| format!("{}\n{}", String::from_utf8_lossy(&it.payload), it.headers);
    let payloads = session.payloads(&ids).await?;
    Ok(payloads.iter().map(|it| (it.id, text(it))).collect())
}

/// Lists messages. The buttons below the list are for those that are selected.
pub(crate) async fn message_table(session: &Session, messages: &[Message]) -> Page {
    let payloads = payloads(session, messages).await?;
    let payload = |message: &Message| payloads.get(&message.id?);
    let actions: Vec<_> = messages.iter().map(|it| actions(session, it)).collect();
    let has = |action: &Action| actions.iter().flatten().any(|it| it.name == action.name);
    // A single message needs no selection.
    let has_choice = actions.iter().filter(|it| !it.is_empty()).count() > 1;
    Ok(html! {
        form method="post" {
            @if has_choice { (no_default_button()) }
            table.messages.single[!has_choice] {
                (head(&["Message", "Context", "Status", "Details"], &["Actions"]))
                @for (message, actions) in messages.iter().zip(&actions) {
                    (message_row(message, actions, payload(message)))
                }
            }
            @if has_choice {
                p.buttons {
                    "Selected messages: "
                    @for (for_one, for_many) in [(RETRY, RETRY), (FORCE, FORCE_IN_ORDER), (SKIP, SKIP)] {
                        @if has(&for_one) { (button(&for_many, "selected", "")) " " }
                    }
                }
            }
        }
    })
}
