//! What the queries return. Each struct names its file in `queries/`, which explains the columns.

use std::time::SystemTime;

use serde_json::Value;
use tokio_postgres::{Error, Row};

pub(crate) trait FromRow: Sized {
    fn from_row(row: &Row) -> Result<Self, Error>;
}

/// A row with a single column.
impl FromRow for i64 {
    fn from_row(row: &Row) -> Result<Self, Error> {
        row.try_get(0)
    }
}

/// A row with a single column.
impl FromRow for String {
    fn from_row(row: &Row) -> Result<Self, Error> {
        row.try_get(0)
    }
}

/// A row with a single column.
impl FromRow for bool {
    fn from_row(row: &Row) -> Result<Self, Error> {
        row.try_get(0)
    }
}

/// Declares structs whose fields are read from the columns of the same names.
macro_rules! rows {
    ($($(#[$meta:meta])* struct $name:ident { $($(#[$doc:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$meta])*
        pub(crate) struct $name { $($(#[$doc])* pub(crate) $field: $type,)* }

        impl FromRow for $name {
            fn from_row(row: &Row) -> Result<Self, Error> {
                Ok(Self { $($field: row.try_get(stringify!($field))?,)* })
            }
        }
    )*};
}

// The session and the overview
rows! {
    /// `rights.sql`
    struct Rights {
        name: String,
        may_act: bool,
        may_read_payloads: bool,
        may_read_errors: bool,
        has_statistics: bool,
        is_outdated: bool,
        now: SystemTime,
        time: String,
        date: String,
    }

    /// `write_counters.sql` and `processed_counters.sql`
    struct Counter {
        name: String,
        value: f64,
    }

    /// `paused_consumers.sql`
    struct Pause {
        consumer: String,
        paused_at: SystemTime,
    }

    /// `overdue_housekeeping.sql`
    struct Housekeeping {
        ran_at: Option<SystemTime>,
    }

    /// `owners.sql`: a sequence or a plain consumer, with how many messages it has in each status.
    struct Owner {
        name: String,
        is_plain: bool,
        is_paused: bool,
        dead: i64,
        invalid: i64,
        waiting: i64,
        ready: i64,
        leased: i64,
        overdue: i64,
        retry: i64,
        waiting_since: Option<SystemTime>,
        ready_since: Option<SystemTime>,
    }

    /// `blocked_contexts.sql`: the contexts of a sequence that have one cause.
    struct Blocked {
        name: String,
        /// `gap`, `failure`, `missing` or `claimed`.
        cause: String,
        contexts: i64,
        waiting: i64,
        since: SystemTime,
        oldest: Vec<i64>,
    }

    /// `failure_groups.sql`: the messages of a consumer that have one status, and one error or several rare ones.
    struct FailureGroup {
        name: String,
        /// `consumer` if none of them has a context, and otherwise empty.
        kind: String,
        /// `dead` or `retrying`.
        status: String,
        /// How many error groups it has. `error` is the first of them.
        errors: i64,
        error: String,
        title: String,
        example: String,
        messages: i64,
        poison: i64,
        without_id: i64,
        without_payload: i64,
        /// Whether their sequence has rejected all of them, and none is invalid.
        are_rejected: bool,
        /// That of the oldest message.
        id: i64,
        ids: Vec<i64>,
        /// When the newest has failed.
        time: SystemTime,
        /// How many contexts they block, and how many messages wait there.
        contexts: i64,
        waiting: i64,
        /// How many such groups there are.
        cards: i64,
    }

    /// `frequent_texts.sql`
    struct ErrorText {
        text: String,
        messages: i64,
        poison: i64,
        left_out: i64,
    }

    /// `first_failure.sql`
    struct FirstFailure {
        time: SystemTime,
        earliest: String,
        latest: String,
    }
}

// Trials
rows! {
    /// `before_trial.sql`: a message as it was when its trial began.
    #[derive(Clone)]
    struct Tried {
        id: i64,
        /// The type under which it is stored, and the producer's.
        message_type: String,
        bare_type: String,
        idempotence_id: String,
        is_plain: bool,
        attempts: i32,
        consumer: String,
        /// The group of its error.
        error: String,
    }

    /// `since_trial.sql`: the same message now. If it is gone or skipped, it has at most a status.
    struct SinceTrial {
        status: Option<String>,
        attempts: Option<i32>,
        consumer: Option<String>,
        error: Option<String>,
        is_paused: bool,
    }
}

// Contexts
rows! {
    /// `unsearched.sql`: the ids up to which a search leaves out contexts and stored messages. With 0, it reads all.
    #[derive(Default)]
    struct Unsearched {
        contexts: i64,
        messages: i64,
    }

    /// `listed_contexts.sql`
    struct ListedContext {
        id: i64,
        sequence_name: String,
        context_id: String,
        waiting: i64,
        ready: i64,
        failed: i64,
        oldest_waiting_at: Option<SystemTime>,
        cause: Vec<String>,
        conditions: Vec<Value>,
        awaited_ids: Option<Value>,
    }

    /// `context.sql`
    struct Context {
        id: i64,
        sequence_name: String,
        context_id: String,
        state: String,
        created_at: SystemTime,
        retain_until: Option<SystemTime>,
        waiting: i64,
        ready: i64,
        failed: i64,
        processed: i64,
        skipped_messages: i64,
        closed_by_operator: bool,
        waits_for: Option<Vec<String>>,
        ordering: Option<String>,
        on_failure: Option<String>,
        is_stream: bool,
        target: String,
        version: String,
        next_position: Option<i64>,
        gap_end: Option<i64>,
        ahead: Vec<i64>,
        skipped: Vec<i64>,
    }

    /// `context_types.sql`
    struct DeclaredType {
        name: String,
        condition: Option<Value>,
        /// Whether the context waits for it.
        is_needed: bool,
        has_waiting: bool,
        status: String,
        error: Option<String>,
    }

    /// `context_queue.sql`
    struct Queued {
        position: Option<i64>,
        message_type: String,
        idempotence_id: String,
        status: String,
        error: Option<String>,
    }
}

// Messages
rows! {
    /// `listed_messages.sql`, or a `Claim`: a row in a table of messages.
    #[derive(Default)]
    struct Message {
        /// A claim has none.
        id: Option<i64>,
        name: String,
        /// Its sequence, if another one has the same type.
        sharer: Option<String>,
        message_type: String,
        idempotence_id: String,
        given_id: Option<String>,
        /// Its own type, if that differs from `message_type`.
        label: Option<String>,
        sequence_instance_id: Option<i64>,
        context_id: Option<String>,
        position: Option<i64>,
        status: String,
        time: Option<SystemTime>,
        attempts: i32,
        error: Option<String>,
        waits_for: Option<Vec<String>>,
        awaited_ids: Option<Value>,
        condition: Option<Value>,
        claimed_predecessors: Vec<String>,
        leased_until: Option<SystemTime>,
        lease_expired_at: Option<SystemTime>,
        invalid: bool,
        stays_rejected: bool,
        is_poison: bool,
        lacks_id: bool,
        lacks_payload: bool,
        has_payload: bool,
        paused: bool,
        skipped_by: Option<String>,
        skip_reason: Option<String>,
        target: String,
    }

    /// `claims_by_id.sql` and `context_claims.sql`
    struct Claim {
        /// Its sequence, if another one has the same type.
        sharer: Option<String>,
        message_type: String,
        idempotence_id: String,
        sequence_instance_id: Option<i64>,
        context_id: Option<String>,
        status: String,
        time: Option<SystemTime>,
        /// When a packed claim was made.
        period: Option<String>,
    }

    /// `message_errors.sql`
    struct RecordedError {
        time: Option<SystemTime>,
        error: Option<String>,
        is_cut: bool,
    }

    /// `payloads.sql`
    struct Payload {
        id: i64,
        payload: Vec<u8>,
        headers: String,
    }
}

// The messages of a filter
rows! {
    /// `matching_counts.sql`
    struct Count {
        message_type: String,
        status: String,
        flag: Option<String>,
        messages: i64,
        poison: i64,
        without_id: i64,
        without_payload: i64,
    }

    /// `matching_errors.sql`
    struct ErrorGroup {
        /// Its sequence, if another one has the same type.
        sharer: Option<String>,
        message_type: String,
        error: String,
        example: String,
        time: SystemTime,
        messages: i64,
        poison: i64,
        without_id: i64,
        without_payload: i64,
    }

    /// `matching_page.sql`
    struct Place {
        id: i64,
        place: String,
    }

    /// `matching_targets.sql`
    struct Target {
        target: String,
        lacks_id: bool,
        lacks_payload: bool,
    }
}

// Skipping
rows! {
    /// `lines.sql`: a message in the order of its context.
    struct InLine {
        id: i64,
        context: Option<i64>,
        message_type: String,
        position: Option<i64>,
        /// `waiting`, `ready`, `blocking`, `passed` or `aside`.
        standing: String,
        /// A skipped message has none.
        target: Option<String>,
    }

    /// `line_rules.sql`
    struct LineRules {
        id: i64,
        next_position: Option<i64>,
        /// Only with conditions.
        declared_types: Option<Value>,
        ahead: Vec<i64>,
        /// The types that are processed or skipped.
        passed: Vec<String>,
    }
}

impl From<Claim> for Message {
    fn from(claim: Claim) -> Self {
        Self {
            sharer: claim.sharer,
            message_type: claim.message_type,
            idempotence_id: claim.idempotence_id,
            sequence_instance_id: claim.sequence_instance_id,
            context_id: claim.context_id,
            status: claim.status,
            time: claim.time,
            // A table shows both in its column of details.
            error: claim.period,
            ..Self::default()
        }
    }
}
