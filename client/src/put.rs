//! Stores messages for workers.

use crate::{
    delivery::BATCH_LIMIT,
    driver::Driver,
    error::Error,
    failure::Failure,
    inbox::protocol::put_all,
    level::record_failure,
    lower::level_of,
    message::Message,
    outcome::Status,
    state::{Kind, State},
};

/// Returns for each message whether it is new. An invalid one becomes a dead letter.
pub(crate) async fn store_all<D: Driver>(
    consumer: &State,
    connection: &mut D,
    messages: &[Message<'_>],
) -> Result<Vec<bool>, Error> {
    let level = level_of(consumer);
    let deliveries: Vec<_> = messages
        .iter()
        .map(|it| level.delivery(consumer, it))
        .collect();
    let batch = Vec::from_iter(&deliveries);
    let mut parts: Vec<_> = batch.chunks(BATCH_LIMIT).rev().collect();
    let mut are_new = Vec::with_capacity(batch.len());
    while let Some(part) = parts.pop() {
        match consumer
            .qualify(put_all(&consumer.name, part))
            .autocommit(connection, None)
            .await
        {
            Ok(results) => are_new.extend(results),
            Err(error) if consumer.kind != Kind::Protocol || !may_be_invalid(&error) => {
                return Err(consumer.classify(error));
            }
            Err(error) if part.len() == 1 => {
                let failure = Failure::new(&error.to_string());
                let outcome = record_failure(consumer, level, connection, part[0], failure).await?;
                consumer.log(part[0], outcome.as_ref().ok_or(&error), error.sqlstate());
                are_new.push(outcome.is_none_or(|it| it.status == Status::DeadLetter));
            }
            Err(_) => parts.extend(part.chunks(part.len().div_ceil(2)).rev()),
        }
    }
    consumer.pulses.wake();
    Ok(are_new)
}

/// A wrong configuration raises these errors too. `inbox_record_failure` tells the two apart.
fn may_be_invalid(error: &Error) -> bool {
    error
        .sqlstate()
        .is_some_and(|it| it.starts_with("22") || it == "42704")
}
