//! Which waiting messages a skip lets go on.

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use tokio_postgres::Error;

use crate::{
    condition::Condition,
    database::Session,
    rows::{InLine, LineRules},
};

/// A message that waits for a selected one, directly or through others, and is not selected itself.
pub(crate) struct Successor {
    pub(crate) id: i64,
    /// Whether nothing else holds it back.
    pub(crate) will_run: bool,
}

/// Returns them in the order of `lines`.
pub(crate) async fn find_successors(
    session: &Session,
    lines: &[InLine],
    selected: &HashSet<i64>,
) -> Result<Vec<Successor>, Error> {
    let waits = |it: &InLine| it.standing == "waiting" && !selected.contains(&it.id);
    let lines = lines.chunk_by(|one, other| one.context == other.context);
    let lines: Vec<_> = lines.filter(|line| line.iter().any(waits)).collect();
    let contexts = Vec::from_iter(lines.iter().filter_map(|line| line[0].context));
    let rules = session.line_rules(&contexts).await?;
    let rules: HashMap<_, _> = rules.iter().map(|it| (Some(it.id), it)).collect();
    let mut found = Vec::new();
    for line in lines {
        if let Some(rules) = rules.get(&line[0].context) {
            found.extend(match &rules.declared_types {
                Some(declared) => by_conditions(line, selected, declared, &rules.passed),
                None => by_place(line, selected, rules),
            });
        }
    }
    Ok(found)
}

/// Returns the contexts of these successors.
pub(crate) fn contexts_of(lines: &[InLine], successors: &[Successor]) -> HashSet<i64> {
    let ids: HashSet<i64> = successors.iter().map(|it| it.id).collect();
    let waiting = lines.iter().filter(|it| ids.contains(&it.id));
    waiting.filter_map(|it| it.context).collect()
}

/// With position and arrival ordering, a message waits for all before it.
fn by_place(line: &[InLine], selected: &HashSet<i64>, rules: &LineRules) -> Vec<Successor> {
    let mut found = Vec::new();
    let (mut is_behind_selected, mut will_run) = (false, true);
    let mut next = rules.next_position;
    for message in line.iter().filter(|it| it.standing != "aside") {
        if let (Some(mut expected), Some(position)) = (next, message.position) {
            if Some(position) < rules.next_position {
                continue;
            }
            for &[first, last] in rules.ahead.as_chunks().0 {
                if (first..=last).contains(&expected) {
                    expected = last + 1;
                }
            }
            will_run &= position <= expected;
            next = Some(expected.max(position + 1));
        }
        match (selected.contains(&message.id), message.standing.as_str()) {
            (_, "passed") => {}
            (true, _) => is_behind_selected = true,
            (false, "blocking") => will_run = false,
            (false, "waiting") if is_behind_selected => found.push(Successor {
                id: message.id,
                will_run,
            }),
            _ => {}
        }
    }
    found
}

/// With conditions, it waits for message types and, with `keepOrder`, for the earlier messages of its own.
fn by_conditions(
    line: &[InLine],
    selected: &HashSet<i64>,
    declared: &Value,
    processed: &[String],
) -> Vec<Successor> {
    let mut found = Vec::new();
    // The types that will have passed after the skip.
    let mut passed: HashSet<&str> = processed.iter().map(String::as_str).collect();
    // The types of the selected messages and of their successors.
    let mut affected = HashSet::new();
    // The types of which a message stays stuck.
    let mut stuck = HashSet::new();
    for message in line {
        let name = message.message_type.as_str();
        let standing = message.standing.as_str();
        if selected.contains(&message.id) && standing != "passed" {
            affected.insert(name);
            passed.insert(name);
        } else if standing == "waiting" {
            let mut types = declared.as_array().into_iter().flatten();
            let own = types.find(|it| it["type"] == name).unwrap_or(&Value::Null);
            let keeps_order = own["keepOrder"] == true;
            let condition = Condition::of(&own["releaseCondition"]);
            let will_run = condition.rest(&|it| !passed.contains(it)).is_none()
                && !(keeps_order && stuck.contains(name));
            let lacking = condition.rest(&|it| !processed.iter().any(|name| name == it));
            if lacking.is_some_and(|lacking| affected.iter().any(|it| lacking.names(it)))
                || keeps_order && affected.contains(name)
            {
                found.push(Successor {
                    id: message.id,
                    will_run,
                });
                affected.insert(name);
            }
            match will_run {
                true => passed.insert(name),
                false => stuck.insert(name),
            };
        } else if standing == "blocking" {
            stuck.insert(name);
        } else if standing != "aside" {
            passed.insert(name);
        }
    }
    found
}
