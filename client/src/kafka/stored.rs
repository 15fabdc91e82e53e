//! Runs the messages that are due at the end of a job.
//!
//! The workers end at the stop. A job would then return without having run the records that it has stored at a third
//! start (K3).

use std::{collections::HashSet, time::Duration};

use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::{
    consumer::{Consumer, Pool},
    inbox::{
        deadline::{DEADLINE, within},
        error::Error,
        message::Message,
    },
    processing::{connection::Slot, outcome::Outcome},
    workers::leases::Leases,
};

/// Takes at most what is left of the `shutdown_timeout`.
pub(super) async fn finish<P: Pool>(
    consumer: &Consumer<P>,
    most_messages: usize,
    stopped_at: Instant,
) -> Result<(), Error> {
    let policy = &consumer.runner.policy;
    let limit = policy.shutdown_timeout.unwrap_or(Duration::MAX);
    let mut leased = None;
    let running = run_due(consumer, most_messages, &mut leased);
    if let Ok(result) = timeout(limit.saturating_sub(stopped_at.elapsed()), running).await {
        return result;
    }
    let name = &*policy.name;
    warn!(
        consumer = name,
        "finish_on_stop could not finish the stored records, and leaves them to the next run"
    );
    if let Some(message) = leased
        && within(DEADLINE, give_back(consumer, &message))
            .await
            .is_err()
    {
        warn!(consumer = name, "a message is left to its lease");
    }
    Ok(())
}

/// Runs one message at a time, because any of them may crash the process (W20). Messages that keep postponing themselves
/// would always be due, so it also ends when one comes again, and none has been processed in between.
async fn run_due<P: Pool>(
    consumer: &Consumer<P>,
    most_messages: usize,
    leased: &mut Option<Message<'static>>,
) -> Result<(), Error> {
    let mut tried = HashSet::new();
    for _ in 0..most_messages {
        let Some(message) = consumer.poll(1).await?.pop() else {
            break;
        };
        let record = message.record;
        if consumer.process(leased.insert(message)).await? == Outcome::Processed {
            tried.clear();
        } else if !tried.insert(record) {
            break;
        }
        *leased = None;
    }
    Ok(())
}

/// If the lease of a cancelled message expired instead, the inbox would count that as a crash.
async fn give_back<P: Pool>(consumer: &Consumer<P>, message: &Message<'_>) -> Result<(), Error> {
    let (runner, leases) = (&consumer.runner, Leases::default());
    let connect = || runner.connect();
    let mut slot = Slot::new(&connect);
    leases.abandon(&[runner.job(message)]);
    let result = leases.give_back(&runner.policy, slot.get().await?).await;
    slot.checked(result).await
}
