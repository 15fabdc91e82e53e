//! Stores many messages for workers.

use super::{
    claims,
    settings::{Mode, Settings},
};
use crate::{
    driver::Driver,
    error::Error,
    inbox::{delivery::BATCH_LIMIT, protocol::put_all},
    message::Message,
    processing::{
        failure::may_be_invalid, outcome::Outcome, put::keep_invalid, transaction::store,
    },
};

/// Returns for each message whether it is new. An invalid one becomes a dead letter.
pub(super) async fn store_all<D: Driver>(
    consumer: &Settings,
    connection: &mut D,
    messages: &[Message<'_>],
) -> Result<Vec<bool>, Error> {
    let Settings { policy, shared, .. } = consumer;
    let deliveries = Vec::from_iter(
        messages
            .iter()
            .map(|it| claims::delivery(consumer.mode, it)),
    );
    let batch = Vec::from_iter(&deliveries);
    let mut parts: Vec<_> = batch.chunks(BATCH_LIMIT).rev().collect();
    let mut are_new = Vec::with_capacity(batch.len());
    while let Some(part) = parts.pop() {
        match store(policy, shared, connection, put_all(&policy.name, part)).await {
            Ok(results) => are_new.extend(results),
            Err(error) if consumer.mode != Mode::Protocol || !may_be_invalid(&error) => {
                return Err(consumer.classify(error));
            }
            Err(error) if part.len() == 1 => {
                are_new.push(
                    keep_invalid(policy, shared, connection, part[0], &error).await?
                        != Outcome::NotTaken,
                );
            }
            Err(_) => parts.extend(part.chunks(part.len().div_ceil(2)).rev()),
        }
    }
    consumer.activities.wake();
    Ok(are_new)
}
