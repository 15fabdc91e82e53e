//! Skips gaps, and notes which positions that has given up.

use std::time::Instant;

use tokio_postgres::Error;

use crate::{
    actions::SKIP_GAP,
    database::Session,
    layout::describe,
    log::{Entry, Gap},
    outcome::{LIMIT, Outcome},
    selection::id,
};

/// Returns an outcome for each target.
pub(crate) async fn skip_gaps(
    session: &mut Session,
    targets: &[String],
    entry: &mut Entry<'_>,
) -> Vec<Outcome> {
    let start = Instant::now();
    let mut outcomes = Vec::new();
    for target in targets.iter().take_while(|_| start.elapsed() < LIMIT) {
        let outcome = skip_gap(session, target, entry).await;
        outcomes.push(outcome.unwrap_or_else(|error| Outcome::Failed(describe(&error))));
    }
    outcomes.resize(targets.len(), Outcome::TimedOut);
    outcomes
}

async fn skip_gap(
    session: &mut Session,
    target: &str,
    entry: &mut Entry<'_>,
) -> Result<Outcome, Error> {
    let Some(id) = id(target) else {
        return Ok(Outcome::Stale);
    };
    let lock = session.lock_context(id).await?;
    let Some(context) = lock.context().await?.filter(|it| it.target == target) else {
        return Ok(Outcome::Stale);
    };
    let (Some(first_position), Some(last_position)) = (context.next_position, context.gap_end)
    else {
        return Ok(Outcome::Stale);
    };
    if !lock.call(SKIP_GAP.name).await? {
        return Ok(Outcome::Refused);
    }
    lock.commit().await?;
    entry.gaps.push(Gap {
        sequence: context.sequence_name,
        context: context.context_id,
        first_position,
        last_position,
    });
    Ok(Outcome::Done)
}
