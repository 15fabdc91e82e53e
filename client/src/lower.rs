//! What only `Consumer::plain` and `Consumer::sequence` need: they pass the broker's messages to the
//! lower level.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::{
    delivery::Delivery,
    driver::Driver,
    error::Error,
    failure::Failure,
    inbox::{
        call::{Call, Recorded},
        lower::{self as calls, Decision, Received},
    },
    level::Level,
    lock::lock,
    message::{InstanceNumber, Message},
    outcome::{Outcome, Status, Work},
    protocol::Protocol,
    state::{Kind, State},
    text::{headers, identifier},
};

/// `inbox_claim`, `inbox_receive` and `inbox_fail_attempt`. A redelivery wins over a stored message.
struct Lower;

impl<D: Driver> Level<D> for Lower {
    fn delivery<'a, 'm>(&self, consumer: &State, message: &'a Message<'m>) -> Delivery<'a, 'm> {
        let context = message
            .context
            .as_deref()
            .filter(|_| consumer.kind == Kind::Sequence);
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

    fn decide<'f>(
        &self,
        consumer: &'f State,
        work: &'f mut Work<'_, D>,
        batch: &'f [&Delivery<'_, '_>],
    ) -> BoxFuture<'f, Result<Vec<Outcome>, Error>> {
        Box::pin(async move {
            // The batch is sorted by context.
            let (plain, ordered) = batch.split_at(batch.partition_point(|it| it.context.is_none()));
            let mut outcomes = claim(consumer, work, plain).await?;
            outcomes.extend(receive(consumer, work, ordered).await?);
            Ok(outcomes)
        })
    }

    fn record_failure<'f>(
        &self,
        consumer: &'f State,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        failure: &'f Failure,
    ) -> BoxFuture<'f, Result<Option<Outcome>, Error>> {
        Box::pin(async move {
            let call = calls::fail_attempt(
                &consumer.name,
                delivery,
                &failure.text,
                consumer.retries_for(failure),
            );
            let result = consumer.qualify(call).autocommit(connection, None).await;
            Ok(match result.map_err(|it| consumer.classify(it))? {
                (Recorded::Retry, _) => None,
                (Recorded::Ignored, _) => Some(Outcome::new(Status::Duplicate)),
                // If a dead letter does not block its successors, it has released them.
                (Recorded::DeadLetter, released) => Some(Outcome {
                    released,
                    ..Outcome::dead_letter(&failure.text)
                }),
            })
        })
    }

    fn postpone<'f>(
        &self,
        consumer: &'f State,
        connection: &'f mut D,
        delivery: &'f Delivery<'_, '_>,
        delay: Duration,
    ) -> BoxFuture<'f, Result<Outcome, Error>> {
        Protocol.postpone(consumer, connection, delivery, delay)
    }

    fn set_aside<'f>(
        &self,
        _: &'f State,
        _: &'f mut D,
        _: &'f Delivery<'_, '_>,
        error: Error,
    ) -> BoxFuture<'f, Result<Outcome, Error>> {
        Box::pin(async { Err(error) })
    }
}

fn outcome_of(received: Received) -> Outcome {
    Outcome {
        status: match received.decision {
            Decision::Process => Status::Processed,
            Decision::Buffered => Status::Buffered,
            Decision::Rejected => Status::Rejected,
            // The others need a message without a context, or a call that does not wait.
            _ => Status::Duplicate,
        },
        reason: received.reason,
        released: received.instance.filter(|_| received.released),
    }
}

/// Returns the functions that get the messages of the broker.
pub(crate) fn level_of<D: Driver>(consumer: &State) -> &'static dyn Level<D> {
    match consumer.kind {
        Kind::Protocol => &Protocol,
        Kind::Plain | Kind::Sequence => &Lower,
    }
}

/// Opens a transaction in which `inbox_next` hands out a stored message.
pub(crate) async fn hand_out_next<'c, D: Driver>(
    consumer: &State,
    connection: &'c mut D,
    instance: Option<InstanceNumber>,
) -> Result<Option<(Work<'c, D>, Message<'static>)>, Error> {
    let mut work = Work::begin(connection).await?;
    let next = call(consumer, &mut work, calls::next(&consumer.name, instance)).await?;
    let Some(next) = next else {
        // The call may have changed what other messages wait for.
        work.commit_unhandled().await?;
        return Ok(None);
    };
    work.outcome.released = next.released;
    Ok(Some((work, next.message)))
}

async fn claim<D: Driver>(
    consumer: &State,
    work: &mut Work<'_, D>,
    batch: &[&Delivery<'_, '_>],
) -> Result<Vec<Outcome>, Error> {
    let ids: Vec<&str> = batch.iter().map(|it| &*it.message.id).collect();
    let claimed = match *ids {
        [] => Vec::new(),
        [id] => vec![call(consumer, work, calls::claim(&consumer.name, id)).await?],
        _ => call(consumer, work, calls::claim_batch(&consumer.name, &ids)).await?,
    };
    let outcome = |is_claimed| Outcome::processed_or(is_claimed, Status::Duplicate);
    Ok(claimed.into_iter().map(outcome).collect())
}

async fn receive<D: Driver>(
    consumer: &State,
    work: &mut Work<'_, D>,
    batch: &[&Delivery<'_, '_>],
) -> Result<Vec<Outcome>, Error> {
    let received = match batch {
        [] => Vec::new(),
        [one] => vec![call(consumer, work, calls::receive(one.message)).await?],
        _ => call(consumer, work, calls::receive_batch(&consumer.name, batch)).await?,
    };
    for delivery in batch {
        check_type(consumer, work, &delivery.message.message_type).await?;
    }
    Ok(received.into_iter().map(outcome_of).collect())
}

/// Fails if a message type belongs to another sequence. This consumer would never get the
/// messages that the inbox stores.
async fn check_type<D: Driver>(
    consumer: &State,
    work: &mut Work<'_, D>,
    message_type: &str,
) -> Result<(), Error> {
    let types = || lock(&consumer.types);
    if types().contains(message_type) {
        return Ok(());
    }
    let sequence = call(consumer, work, calls::sequence_of(message_type)).await?;
    if sequence != consumer.name {
        return Err(Error::database(format!(
            "the message type \"{message_type}\" belongs to the sequence \"{sequence}\", and not to \"{}\"",
            consumer.name
        )));
    }
    types().insert(message_type.to_owned());
    Ok(())
}

async fn call<'t, D: Driver, T>(
    consumer: &'t State,
    work: &'t mut Work<'_, D>,
    call: Call<'t, T>,
) -> Result<T, Error> {
    let result = consumer.qualify(call).take_in(work).await;
    result.map_err(|it| consumer.classify(it))
}
