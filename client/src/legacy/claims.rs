//! What only `Consumer::plain` and `Consumer::sequence` need: they pass the broker's messages to
//! `inbox_claim`, `inbox_receive` and `inbox_fail_attempt`.

use super::{
    outcome::{Outcome, Status},
    settings::{Mode, Settings},
};
use crate::{
    driver::Driver,
    error::Error,
    inbox::{
        call::{Call, Recorded},
        delivery::Delivery,
        lower::{self as calls, Decision, Received},
    },
    lock::lock,
    message::{InstanceNumber, Message},
    processing::{
        failure::Failure,
        transaction::{Transaction, store},
    },
    text::{headers, identifier},
};

/// Returns what the functions of this mode are told about a message from the broker.
pub(super) fn delivery<'a, 'm>(mode: Mode, message: &'a Message<'m>) -> Delivery<'a, 'm> {
    if mode == Mode::Protocol {
        return Delivery::new(message);
    }
    let context = message
        .context
        .as_deref()
        .filter(|_| mode == Mode::Sequence);
    let has_type = context.is_some() && !message.message_type.is_empty();
    Delivery {
        message,
        id: identifier(&message.id),
        context: context.map(identifier),
        message_type: has_type.then(|| identifier(&message.message_type)),
        position: context.and(message.position),
        headers: match context {
            Some(_) => headers(&message.headers),
            None => headers(&message.envelope()),
        },
        is_stored: false,
        is_leased: false,
    }
}

/// Claims the messages without a context, and passes the others to `inbox_receive`. The batch must be sorted by
/// context, so that those without one come first.
pub(super) async fn take<D: Driver>(
    consumer: &Settings,
    transaction: &mut Transaction<'_, D>,
    batch: &[&Delivery<'_, '_>],
) -> Result<Vec<Outcome>, Error> {
    let (plain, ordered) = batch.split_at(batch.partition_point(|it| it.context.is_none()));
    let mut outcomes = claim(consumer, transaction, plain).await?;
    outcomes.extend(receive(consumer, transaction, ordered).await?);
    Ok(outcomes)
}

/// Counts a failure. Returns `None` if the inbox will retry the message.
pub(super) async fn record<D: Driver>(
    consumer: &Settings,
    connection: &mut D,
    delivery: &Delivery<'_, '_>,
    failure: &Failure,
) -> Result<Option<Outcome>, Error> {
    let (policy, retries) = (&consumer.policy, failure.retries(&consumer.policy));
    let call = calls::fail_attempt(&policy.name, delivery, &failure.text, retries);
    let mut result = store(policy, &consumer.shared, connection, call).await;
    if let Some(text) = result.as_ref().err().and_then(|it| failure.text_after(it)) {
        let call = calls::fail_attempt(&policy.name, delivery, &text, retries);
        result = store(policy, &consumer.shared, connection, call).await;
    }
    Ok(match result.map_err(|it| consumer.classify(it))? {
        (Recorded::Retry, _) => None,
        (Recorded::Ignored, _) => Some(Outcome::new(Status::Duplicate)),
        // If a dead letter does not block its successors, it has released them.
        (Recorded::DeadLetter, released) => Some(Outcome {
            released,
            ..Outcome::dead_letter(&failure.text)
        }),
    })
}

fn outcome_of(received: Received) -> Outcome {
    Outcome {
        status: match received.decision {
            Decision::Process => Status::Processed,
            Decision::Buffered => Status::Buffered,
            Decision::Rejected => Status::Rejected,
            // `Direct` and `InFlight` cannot occur: these messages have a context, and the call waits for locks.
            _ => Status::Duplicate,
        },
        reason: received.reason,
        released: received.instance.filter(|_| received.released),
    }
}

/// Lets `inbox_next` hand out a stored message.
pub(super) async fn take_next<D: Driver>(
    consumer: &Settings,
    transaction: &mut Transaction<'_, D>,
    instance: Option<InstanceNumber>,
) -> Result<Option<(Message<'static>, Outcome)>, Error> {
    let next = call(
        consumer,
        transaction,
        calls::next(&consumer.policy.name, instance),
    )
    .await?;
    Ok(next.map(|it| {
        (
            it.message,
            Outcome {
                released: it.released,
                ..Outcome::new(Status::Processed)
            },
        )
    }))
}

async fn claim<D: Driver>(
    consumer: &Settings,
    transaction: &mut Transaction<'_, D>,
    batch: &[&Delivery<'_, '_>],
) -> Result<Vec<Outcome>, Error> {
    let ids: Vec<&str> = batch.iter().map(|it| &*it.message.id).collect();
    let claimed = match *ids {
        [] => Vec::new(),
        [id] => vec![
            call(
                consumer,
                transaction,
                calls::claim(&consumer.policy.name, id),
            )
            .await?,
        ],
        _ => {
            call(
                consumer,
                transaction,
                calls::claim_batch(&consumer.policy.name, &ids),
            )
            .await?
        }
    };
    let outcome = |is_claimed| Outcome::processed_or(is_claimed, Status::Duplicate);
    Ok(claimed.into_iter().map(outcome).collect())
}

async fn receive<D: Driver>(
    consumer: &Settings,
    transaction: &mut Transaction<'_, D>,
    batch: &[&Delivery<'_, '_>],
) -> Result<Vec<Outcome>, Error> {
    let received = match batch {
        [] => Vec::new(),
        [one] => vec![call(consumer, transaction, calls::receive(one.message)).await?],
        _ => {
            call(
                consumer,
                transaction,
                calls::receive_batch(&consumer.policy.name, batch),
            )
            .await?
        }
    };
    for delivery in batch {
        check_type(consumer, transaction, &delivery.message.message_type).await?;
    }
    Ok(received.into_iter().map(outcome_of).collect())
}

/// Fails if a message type belongs to another sequence. If the inbox stored such a message, it would do so for that
/// sequence, and this consumer would never get it.
async fn check_type<D: Driver>(
    consumer: &Settings,
    transaction: &mut Transaction<'_, D>,
    message_type: &str,
) -> Result<(), Error> {
    let types = || lock(&consumer.types);
    if types().contains(message_type) {
        return Ok(());
    }
    let sequence = call(consumer, transaction, calls::sequence_of(message_type)).await?;
    if sequence != consumer.policy.name {
        return Err(Error::database(format!(
            "the message type \"{message_type}\" belongs to the sequence \"{sequence}\", and not to \"{}\"",
            consumer.policy.name
        )));
    }
    types().insert(message_type.to_owned());
    Ok(())
}

async fn call<'t, D: Driver, T>(
    consumer: &'t Settings,
    transaction: &'t mut Transaction<'_, D>,
    call: Call<'t, T>,
) -> Result<T, Error> {
    let result = transaction.run(consumer.policy.qualify(call)).await;
    result.map_err(|it| consumer.classify(it))
}
