//! Leases stored messages, and gives them back.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    deadline::DEADLINE,
    debts::{Debt, Debts},
    delivery::Delivery,
    driver::Driver,
    error::Error,
    gate::{self, Closed},
    inbox::{
        call::Call,
        protocol::{self as calls, Polled, Scope},
        session,
    },
    leased::Leased,
    level::Level,
    message::Message,
    outcome::{Status, Work},
    protocol::Protocol,
    session::Session,
    state::State,
};

/// If giving a message back has to wait longer than this, another process is running it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

fn poll_call<'a>(consumer: &'a State, count: usize, scope: Scope<'a>) -> Call<'a, Vec<Polled>> {
    consumer.qualify(calls::poll_in(
        scope,
        &consumer.name,
        count,
        consumer.lease,
        consumer.retries(),
    ))
}

/// Returns due messages, or one suspect with the gate that it has closed. It waits while the process
/// has another suspect, or until the stop.
pub(crate) async fn poll<D: Driver>(
    consumer: &State,
    connection: &mut D,
    count: usize,
    scope: Scope<'_>,
    stop: &CancellationToken,
) -> Result<(Vec<Leased>, Option<Closed>), Error> {
    // The drain of `process_batch` must not hold up the broker's messages.
    let may_wait = !matches!(scope, Scope::Contexts(_));
    let enter = || async {
        if may_wait {
            Some(gate::enter().await)
        } else {
            None
        }
    };
    while let Some(_in_flight) = stop.run_until_cancelled(enter()).await {
        let polled = poll_call(consumer, count, scope)
            .autocommit(connection, Some(DEADLINE))
            .await?;
        let has_suspect = polled.iter().any(|it| it.is_alone);
        let messages: Vec<_> = polled.into_iter().map(Leased::new).collect();
        if !has_suspect {
            return Ok((messages, None));
        } else if let Some(closed) = Closed::try_new() {
            return Ok((messages, Some(closed)));
        }
        give_back(consumer, connection, &messages).await?;
        if !may_wait {
            break;
        }
    }
    Ok((Vec::new(), None))
}

/// Ends the leases of messages that this process will not begin.
pub(crate) async fn give_back<D: Driver>(
    consumer: &State,
    connection: &mut D,
    polled: &[Leased],
) -> Result<(), Error> {
    for run in polled.chunk_by(Leased::has_context_of) {
        end_lease(consumer, connection, &run[0].delivery()).await?;
    }
    Ok(())
}

/// Gives back what an outage or the shutdown has interrupted. After an error, the rest stays owed.
pub(crate) async fn pay<D: Driver>(
    consumer: &State,
    connection: &mut D,
    debts: &Debts,
) -> Result<(), Error> {
    while let Some(debt) = debts.take() {
        let result = match &debt {
            Debt::End(session) => end_session(consumer, connection, session).await,
            Debt::GiveBack(leased) => {
                // This connection may lead to another inbox, which must not store the message.
                let delivery = Delivery {
                    is_stored: true,
                    ..leased.delivery()
                };
                end_lease(consumer, connection, &delivery).await
            }
        };
        result.inspect_err(|_| debts.put_back(debt))?;
    }
    Ok(())
}

/// Ends the transaction of a connection that was abandoned, together with its statement.
pub(crate) async fn end_session<D: Driver>(
    consumer: &State,
    connection: &mut D,
    session: &Session,
) -> Result<(), Error> {
    let result = session::end(session)
        .autocommit(connection, Some(DEADLINE))
        .await;
    forgive(consumer, result, "an abandoned session could not be ended")
}

async fn end_lease<D: Driver>(
    consumer: &State,
    connection: &mut D,
    delivery: &Delivery<'_, '_>,
) -> Result<(), Error> {
    let call = consumer.qualify(calls::postpone_of(&consumer.name, delivery, Duration::ZERO));
    let result = call
        .with_lock_timeout(LOCK_TIMEOUT)
        .autocommit(connection, Some(DEADLINE))
        .await;
    forgive(consumer, result.map(drop), "a message is left to its lease")
}

/// Logs an error that another connection would get too.
fn forgive(consumer: &State, result: Result<(), Error>, consequence: &str) -> Result<(), Error> {
    match result {
        Err(error) if !error.needs_new_connection() => {
            warn!(
                consumer = consumer.name,
                sqlstate = error.sqlstate(),
                "{consequence}"
            );
            Ok(())
        }
        result => result,
    }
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
    work.commit_unhandled().await?;
    Ok(None)
}
