//! What the buttons can do.

use crate::layout::plural;

/// A function for operators.
pub(crate) struct Action {
    /// The name in forms and in the log. If one call does it all, it is the function's, without `inbox_`.
    pub(crate) name: &'static str,
    pub(crate) button: &'static str,
    /// The same with a place for its targets.
    sentence: &'static str,
    /// What the function has done, and to what.
    pub(crate) done: (&'static str, &'static str),
    /// What the operator must confirm. Empty if the change does no harm.
    pub(crate) warning: &'static str,
    /// Which messages can be changed.
    pub(crate) statuses: &'static [&'static str],
}

impl Action {
    pub(crate) fn count(&self, number: usize) -> String {
        plural(number as i64, self.done.1)
    }

    pub(crate) fn applied_to(&self, targets: &str) -> String {
        self.sentence.replace("{}", targets)
    }

    pub(crate) fn is_safe(&self) -> bool {
        self.warning.is_empty()
    }

    /// Returns whether the function takes a sequence instance, and not a message.
    pub(crate) fn is_for_instance(&self) -> bool {
        self.statuses.is_empty()
    }

    /// Returns whether a handler gets the messages afterwards.
    pub(crate) fn runs_messages(&self) -> bool {
        [RETRY.name, FORCE.name, FORCE_IN_ORDER.name].contains(&self.name)
    }

    pub(crate) fn skips_messages(&self) -> bool {
        [SKIP.name, SKIP_AND_DELETE.name].contains(&self.name)
    }
}

pub(crate) const RETRY: Action = Action {
    name: "retry",
    button: "Retry",
    sentence: "Retry {}",
    done: ("Retried", "message"),
    warning: "",
    statuses: &["dead", "overdue", "retry"],
};

pub(crate) const FORCE: Action = Action {
    name: "force",
    button: "Process out of order",
    sentence: "Process {} out of order",
    done: ("Forced", "message"),
    warning: "Consumers process it now, even if its predecessors are missing or have not run yet.",
    statuses: &["dead", "overdue", "retry", "waiting"],
};

/// What the buttons for several messages do instead of `FORCE`, after which they would overtake each other.
pub(crate) const FORCE_IN_ORDER: Action = Action {
    name: "force_in_order",
    button: "Process anyway",
    sentence: "Process {} anyway",
    warning: "In each context, the first messages run without their missing predecessors, and the others \
              follow in order. Missing positions are skipped, and rejected if they arrive later.",
    ..FORCE
};

pub(crate) const SKIP: Action = Action {
    name: "skip",
    button: "Skip",
    sentence: "Skip {}",
    done: ("Skipped", "message"),
    warning: "A skipped message is never processed, and later messages of its context do not wait for it.",
    statuses: &["dead", "overdue", "retry", "ready", "leased", "waiting"],
};

/// The second choice in the question of `SKIP`.
pub(crate) const SKIP_AND_DELETE: Action = Action {
    name: "skip_and_delete",
    button: "Skip and delete",
    sentence: "Skip and delete {}",
    ..SKIP
};

pub(crate) const SKIP_GAP: Action = Action {
    name: "skip_gap",
    button: "Skip for good",
    sentence: "Skip {} for good",
    done: ("Skipped", "gap"),
    warning: "If the missing messages arrive later, they are rejected.",
    statuses: &[],
};

pub(crate) const CLOSE: Action = Action {
    name: "close",
    button: "Close for good",
    sentence: "Close {} for good",
    done: ("Closed", "context"),
    warning: "A later message still runs if no predecessor is missing or has failed, and otherwise becomes a dead letter. \
              After its retention, the context is deleted once it has no dead letters. A message that arrives \
              after that starts the context again, and waits for predecessors that have already run.",
    statuses: &[],
};

pub(crate) const ACTIONS: [Action; 7] = [
    RETRY,
    FORCE,
    FORCE_IN_ORDER,
    SKIP,
    SKIP_AND_DELETE,
    SKIP_GAP,
    CLOSE,
];

/// How many messages a trial retries.
pub(crate) const TRIAL: usize = 10;
