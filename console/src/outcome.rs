//! Calls the function of an action for each target, and says what happened.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, future::ready, stream};
use tokio_postgres::Error;

use crate::{
    actions::{Action, FORCE_IN_ORDER, RETRY},
    database::Session,
    layout::describe,
};

/// How long a request may go on. What is left then has not been changed.
pub(crate) const LIMIT: Duration = Duration::from_secs(40);

/// How many statements are on their way at once.
pub(crate) const PIPELINE: usize = 20;

/// `inbox_retry` and `inbox_force` both refuse such a dead letter, so neither button can repair it.
const SKIP_IF_RESENT: &str = "If a message has arrived again with a context, skip its dead letter.";

/// What an action did to one target.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Done,
    /// The message was forced, and the missing positions before it were skipped.
    PastGap,
    /// The message waits for an earlier one.
    Queued,
    /// The message stays a dead letter, because forcing it would overtake an earlier one.
    HeldBack,
    /// The message was not skipped, because a later one of its context was not, and would then run.
    Spared,
    Refused,
    Stale,
    Failed(String),
    TimedOut,
}

impl Outcome {
    fn of(result: Result<Option<String>, Error>) -> Self {
        match result.as_ref().map(Option::as_deref) {
            Ok(Some("done")) => Self::Done,
            Ok(Some("past a gap")) => Self::PastGap,
            Ok(Some("queued")) => Self::Queued,
            Ok(Some("held back")) => Self::HeldBack,
            Ok(Some(_)) => Self::Refused,
            Ok(None) => Self::Stale,
            Err(error) => Self::Failed(describe(error)),
        }
    }

    fn report(&self, action: &Action, number: usize) -> String {
        let (done, targets) = (action.done.0, action.count(number));
        let not_done = format!("{targets} could not be {}", done.to_lowercase());
        match self {
            Self::Done => format!("{done} {targets}."),
            Self::PastGap => format!("{done} {targets} past a gap."),
            Self::Queued => {
                format!("{targets} will follow in order, unless another predecessor is missing.")
            }
            Self::HeldBack => format!(
                "{targets} would overtake an earlier one. Repeat the action when that has run."
            ),
            Self::Spared => format!(
                "{not_done}, because a later one that you have selected was not skipped, and would then run. \
                 Check the context, and repeat the action."
            ),
            Self::Refused if action.name == RETRY.name => {
                format!(
                    "{not_done}. Fix the cause of the rejection, or use “Process anyway”. \
                     A message without a payload, or without the context that it needs, must be resent. \
                     {SKIP_IF_RESENT} \
                     For a Kafka record without an id, repair identify, rewind the consumer group, and then skip it. \
                     If two messages have one id, have this one sent with a new id, and skip it."
                )
            }
            Self::Refused if action.runs_messages() => {
                format!("{not_done} in the current state. {SKIP_IF_RESENT}")
            }
            Self::Refused => format!("{not_done} in the current state."),
            Self::Stale => format!("{targets} had already changed."),
            Self::Failed(error) => format!("{not_done}: {error}"),
            Self::TimedOut => format!("{not_done} within the time limit. Repeat the action."),
        }
    }
}

/// Changes each message in a transaction of its own, so that consumers wait only for a moment.
/// Returns the outcomes in the order of the targets.
pub(crate) async fn run(
    session: &Session,
    action: &Action,
    targets: Vec<String>,
) -> Result<Vec<Outcome>, Error> {
    let total = targets.len();
    // Calls of a prepared statement are sent at once, so they reach the server in the order of the targets.
    let statement = match action.name == FORCE_IN_ORDER.name {
        true => session.prepare_force_in_order().await?,
        false => session.prepare_call(action.name).await?,
    };
    let change = async |target: String| {
        let act = || session.act(&statement, &target);
        let mut outcome = Outcome::of(act().await);
        if matches!(outcome, Outcome::Refused | Outcome::HeldBack) {
            // Either its state does not allow this, or it changed while the call waited for its lock.
            outcome = Outcome::of(act().await);
        }
        outcome
    };
    let start = Instant::now();
    let in_time = stream::iter(targets).take_while(|_| ready(start.elapsed() < LIMIT));
    let mut results: Vec<_> = in_time.map(change).buffered(PIPELINE).collect().await;
    results.resize(total, Outcome::TimedOut);
    Ok(results)
}

pub(crate) fn summary(action: &Action, mut outcomes: Vec<Outcome>) -> Vec<String> {
    outcomes.sort_unstable();
    let groups = outcomes.chunk_by(|one, other| one == other);
    groups.map(|it| it[0].report(action, it.len())).collect()
}
