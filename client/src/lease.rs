//! Leases stored messages, and gives them back.

use std::time::Duration;

use crate::{
    delivery::Delivery,
    driver::Driver,
    error::Error,
    inbox::{
        call::Call,
        protocol::{self as calls, Polled, Scope},
    },
    level::Level,
    message::Message,
    outcome::{Status, Work},
    protocol::Protocol,
    state::State,
};

/// A stored message on which this process has a lease.
pub(crate) struct Leased {
    message: Message<'static>,
    /// `false` for a plain message, even if its envelope has a context.
    is_ordered: bool,
    /// See [`Polled::is_alone`].
    pub(crate) is_alone: bool,
}

impl Leased {
    fn new(polled: Polled) -> Self {
        Self {
            is_ordered: polled.message.context.is_some(),
            message: polled.message.without_envelope(),
            is_alone: polled.is_alone,
        }
    }

    pub(crate) fn delivery(&self) -> Delivery<'_, 'static> {
        let mut delivery = Delivery::leased(&self.message);
        delivery.context.take_if(|_| !self.is_ordered);
        delivery
    }
}

/// Ends the leases of messages that this process will not begin.
pub(crate) async fn give_back<D: Driver>(
    consumer: &State,
    connection: &mut D,
    polled: &[Leased],
) -> Result<(), Error> {
    // The first message of a context brings the others with it.
    for run in polled
        .chunk_by(|a, b| a.is_ordered && b.is_ordered && a.message.context == b.message.context)
    {
        Protocol
            .postpone(consumer, connection, &run[0].delivery(), Duration::ZERO)
            .await?;
    }
    Ok(())
}

fn poll_call<'a>(consumer: &'a State, count: usize, scope: Scope<'a>) -> Call<'a, Vec<Polled>> {
    consumer.qualify(calls::poll_in(
        scope,
        &consumer.name,
        count,
        consumer.lease,
        consumer.retries(),
    ))
}

pub(crate) async fn poll<D: Driver>(
    consumer: &State,
    connection: &mut D,
    count: usize,
    scope: Scope<'_>,
) -> Result<Vec<Leased>, Error> {
    let polled = poll_call(consumer, count, scope)
        .autocommit(connection)
        .await?;
    Ok(polled.into_iter().map(Leased::new).collect())
}

/// Polls in the transaction of the handler, so that a dropped [`Work`] leaves no lease behind.
pub(crate) async fn take_next<'c, D: Driver>(
    consumer: &State,
    connection: &'c mut D,
) -> Result<Option<(Work<'c, D>, Message<'static>)>, Error> {
    let mut work = Work::begin(connection).await?;
    while let Some(polled) = poll_call(consumer, 1, Scope::All)
        .run(work.handle())
        .await?
        .pop()
    {
        let leased = Leased::new(polled);
        let outcomes = Protocol
            .decide(consumer, &mut work, &[&leased.delivery()])
            .await?;
        if outcomes[0].status == Status::Processed {
            return Ok(Some((work, leased.message)));
        }
    }
    work.commit().await?;
    Ok(None)
}
