//! Release conditions, and how to say what is left of one.

use maud::{Html, html};
use serde_json::Value;

#[derive(Clone, PartialEq)]
pub(crate) enum Condition {
    Predecessor(String),
    All(Vec<Condition>),
    Any(Vec<Condition>),
}

impl Condition {
    /// Reads a `releaseCondition`. Where there is none, it holds.
    pub(crate) fn of(json: &Value) -> Self {
        let parts = |parts: &Value| {
            parts
                .as_array()
                .into_iter()
                .flatten()
                .map(Self::of)
                .collect()
        };
        match (json["predecessor"].as_str(), json.get("or")) {
            (Some(name), _) => Self::Predecessor(name.to_owned()),
            (None, Some(alternatives)) => Self::Any(parts(alternatives)),
            (None, None) => Self::All(parts(&json["and"])),
        }
    }

    pub(crate) fn names(&self, predecessor: &str) -> bool {
        match self {
            Self::Predecessor(name) => name == predecessor,
            Self::All(parts) | Self::Any(parts) => parts.iter().any(|it| it.names(predecessor)),
        }
    }

    /// Returns what is left of it if only some predecessors are missing, or nothing if it holds.
    pub(crate) fn rest(&self, is_missing: &dyn Fn(&str) -> bool) -> Option<Self> {
        let (parts, is_any) = match self {
            Self::Predecessor(name) => return is_missing(name).then(|| self.clone()),
            Self::All(parts) => (parts, false),
            Self::Any(parts) => (parts, true),
        };
        let mut left = Vec::new();
        for part in parts {
            let flat = match (part.rest(is_missing), is_any) {
                (None, true) => return None,
                (None, false) => Vec::new(),
                (Some(Self::All(parts)), false) | (Some(Self::Any(parts)), true) => parts,
                (Some(part), _) => vec![part],
            };
            for part in flat {
                if !left.contains(&part) {
                    left.push(part);
                }
            }
        }
        // “a and (a or b)” is just “a”, and so is “a or (a and b)”.
        let siblings = left.clone();
        left.retain(|part| match part {
            Self::Predecessor(_) => true,
            Self::All(inner) | Self::Any(inner) => !inner.iter().any(|it| siblings.contains(it)),
        });
        match (left.len(), is_any) {
            (..2, _) => left.pop(),
            (_, true) => Some(Self::Any(left)),
            (_, false) => Some(Self::All(left)),
        }
    }

    /// Joins its predecessors with “and” and “or”, each after `comma`. Brackets show what belongs together.
    pub(crate) fn render(&self, comma: &str, predecessor: &dyn Fn(&str) -> Html) -> Html {
        let (parts, joint) = match self {
            Self::Predecessor(name) => return predecessor(name),
            Self::All(parts) => (parts, " and "),
            Self::Any(parts) => (parts, " or "),
        };
        html! {
            @for (index, part) in parts.iter().enumerate() {
                @if index > 0 { (comma) (joint) }
                @match part {
                    Self::Predecessor(name) => (predecessor(name)),
                    _ => { "[" (part.render(comma, predecessor)) "]" }
                }
            }
        }
    }
}

/// Says what something waits for: the message types that its conditions still need, a position, or a message.
/// The inbox names a message by the number of its row, as in `message 17`, and `ids` maps that to the producer's id.
pub(crate) fn awaited(causes: &[String], conditions: &[Value], ids: Option<&Value>) -> Html {
    let mut parts: Vec<_> = conditions.iter().map(Condition::of).collect();
    for cause in causes {
        if !parts.iter().any(|it| it.names(cause)) {
            parts.push(Condition::Predecessor(cause.clone()));
        }
    }
    let rest = Condition::All(parts).rest(&|name| causes.iter().any(|it| it == name));
    let name = |cause: &str| {
        let id = ids.and_then(|it| it[cause].as_str());
        html! {
            @match (cause.strip_prefix("message "), id) {
                (Some(row), Some(id)) => { "message " a href={ "/messages/" (row) } { bdi { (id) } } }
                _ => bdi { (cause) },
            }
        }
    };
    html! { @if let Some(rest) = rest { (rest.render("", &name)) } }
}
