//! The table of messages that several pages show, with its buttons.

use maud::{Markup, html};
use tokio_postgres::Row;

use crate::{
    actions::{Action, FORCE, FORCE_IN_ORDER, RETRY, SKIP},
    buttons::{button, retry_anyway},
    database::Session,
    layout::{Page, awaited, head, name, time},
    left_out::LeftOut,
    picture::{ONLY_CLAIMED, badge},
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

/// Returns what can be done with a message.
fn actions(session: &Session, row: &Row) -> Vec<&'static Action> {
    let status = row.get("status");
    // A retry does not help a message that its sequence still rejects, and nothing else helps one
    // that has only failed. An invalid message can be retried once its type is declared.
    let useless = if row.get("rejected") {
        RETRY.name
    } else {
        FORCE.name
    };
    let offers_both = status == "waiting" || row.get("rejected") && row.get("invalid");
    let is_useful = |it: &&Action| it.name != useless || offers_both;
    let possible = [&RETRY, &FORCE, &SKIP].into_iter();
    let possible = possible.filter(|it| session.may_act && it.statuses.contains(&status));
    possible.filter(is_useful).collect()
}

/// Says why a message is still stored.
fn details(row: &Row, payload: Option<&String>) -> Markup {
    html! {
        @if row.get("is_poison") { div.poison { "It has crashed a process." } }
        @if row.get("lacks_id") { div.poison { "A retry runs it out of order, and a resend runs it again." } }
        @if row.get("lacks_payload") {
            div.poison { "No payload is stored. A retry delivers a tombstone, and the real resend is then dropped." }
        }
        @if let Some(until) = row.get("leased_until") {
            div { "lease expires " (time(Some(until))) }
        } @else if let Some(at) = row.get("lease_expired_at") {
            div { "lease expired " (time(Some(at))) " ago: its handler still runs, or no worker polls" }
        } @else if let Some(waits_for) = row.get("waits_for") {
            div { "waits for " (awaited(waits_for)) }
        }
        @for claimed in row.get::<_, Vec<&str>>("claimed_predecessors") {
            div { bdi { (claimed) } " " (ONLY_CLAIMED) }
        }
        @if row.get::<_, Option<&str>>("error").is_some() { span.short { (name(row, "error")) } }
        @if let Some(number @ 2..) = row.get::<_, Option<i32>>("attempts") {
            " " small { (number) " failures" }
        }
        @if let Some(payload) = payload {
            details { summary { "Payload" } pre { (payload) } }
        }
    }
}

fn message_row(row: &Row, actions: &[&Action], payload: Option<&String>) -> Markup {
    let target = row.get::<_, Option<&str>>("target").unwrap_or_default();
    let [message_type, key] = ["message_type", "idempotence_id"].map(|it| row.get::<_, &str>(it));
    let label = format!("{message_type} {key}");
    let status = if row.get("invalid") {
        "invalid"
    } else {
        row.get("status")
    };
    let title = html! {
        (name(row, "message_type")) " "
        small {
            (name(row, "idempotence_id"))
            @if let Some(label) = row.get::<_, Option<&str>>("label") { " · " bdi { (label) } }
        }
    };
    html! {
        tr {
            th scope="row" {
                @if !actions.is_empty() {
                    input type="checkbox" name="target" value=(target) aria-label={ "Select " (label) };
                }
                @match row.get::<_, Option<i64>>("id") {
                    Some(id) => a.short href={ "/messages/" (id) } { (title) },
                    None => span.short { (title) },
                }
            }
            td data-label="Context" {
                @if let Some(id) = row.get::<_, Option<i64>>("sequence_instance_id") {
                    a.short href={ "/contexts/" (id) } { (name(row, "context_id")) }
                    @if let Some(position) = row.get::<_, Option<i64>>("position") {
                        " " small { "position " (position) }
                    }
                } @else if row.get::<_, Option<&str>>("context_id").is_some() {
                    span.short { (name(row, "context_id")) }
                }
            }
            td { (badge(status)) @if status != "leased" { " " small { (time(row.get("time"))) } } }
            td { (details(row, payload)) }
            td.right.actions {
                @for action in actions {
                    @if action.name == RETRY.name && (row.get("is_poison") || LeftOut::includes(row)) {
                        (retry_anyway("it", target, &label))
                    } @else {
                        (button(action, target, &label))
                    }
                }
            }
        }
    }
}

/// Lists messages. The buttons below the list are for those that are selected.
pub(crate) async fn message_table(session: &Session, rows: &[Row]) -> Page {
    let payloads = session.payloads(rows).await?;
    let payload = |row: &Row| payloads.get(&row.get::<_, Option<i64>>("id")?);
    let actions: Vec<_> = rows.iter().map(|row| actions(session, row)).collect();
    let has = |action: &Action| actions.iter().flatten().any(|it| it.name == action.name);
    // A single message needs no selection.
    let has_choice = actions.iter().filter(|it| !it.is_empty()).count() > 1;
    Ok(html! {
        form method="post" {
            table.messages.single[!has_choice] {
                (head(&["Message", "Context", "Status", "Details"], &["Actions"]))
                @for (row, actions) in rows.iter().zip(&actions) {
                    (message_row(row, actions, payload(row)))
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
