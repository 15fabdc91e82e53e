//! Processes stored messages on many connections, and survives the loss of any of them.

use std::{mem, pin::pin, sync::atomic::Ordering::Relaxed};

use futures_util::{
    StreamExt,
    future::{Either, select},
    stream::FuturesUnordered,
};
use tracing::warn;

use self::{hand::Hand, team::Team};
use crate::{
    deadline::{DEADLINE, within},
    driver::{Connection, Driver},
    error::{Error, HandlerError},
    handler::{Handle, HandlerFuture, for_one},
    level::record,
    lost::close_if_useless,
    message::Message,
    outcome::Swept,
    poll::{end_session, pay},
    protocol::Protocol,
    run::Run,
    session::Session,
    state::State,
};

mod hand;
mod size;
mod team;

/// Runs the workers until they are stopped.
pub(crate) async fn work<'m, C, P, E, G, F>(
    consumer: &State,
    connect: impl Fn() -> G + Sync,
    concurrency: usize,
    handler: F,
) -> Result<Swept, Error>
where
    G: Future<Output = Result<C, E>>,
    C: Connection<P>,
    E: Into<HandlerError>,
    F: for<'t> Fn(Handle<'t, C, P>, &'t Message<'m>) -> HandlerFuture<'t> + Sync,
{
    if concurrency == 0 {
        return Err(Error::database("the concurrency must be at least 1"));
    }
    let pulse = consumer
        .pulses
        .start(Some(concurrency), consumer.lease, consumer.batch_size);
    let team = Team::new(consumer, &pulse, concurrency);
    let connect = || async { connect().await.map_err(Error::database) };
    let worker = |_| async {
        let mut hand = Hand::new(&team);
        let wake_up = || async {
            team.sleep().await;
            connect().await
        };
        while let Some(connection) = team.stop.run_until_cancelled(wake_up()).await {
            let (mut result, session) = match connection {
                Ok(connection) => shift(&team, &mut hand, connection, &handler).await,
                Err(error) => (Err(error), Session::default()),
            };
            if let Some(failure) = hand.failure.take() {
                let recording = async {
                    record_anew(&team, &mut hand, connect().await?, &session, failure).await
                };
                result = team
                    .stop
                    .run_until_cancelled(recording)
                    .await
                    .unwrap_or(result);
            }
            leave_debts(&team, &mut hand, session);
            result.or_else(|error| team.survive(error))?;
        }
        Ok(hand.swept)
    };
    let workers: FuturesUnordered<_> = (0..concurrency).map(worker).collect();
    let results: Vec<Result<Swept, Error>> = pulse.watch(workers.collect()).await;

    team.abandon_shares().await;
    let paying = async {
        // The pool may still have dead connections.
        for _ in 0..=concurrency {
            if !team.debts.are_paid() {
                let mut connection = connect().await?;
                let result = pay(consumer, connection.driver(), &team.debts).await;
                close_if_useless(&mut connection, result.as_ref().err()).await;
            }
        }
        Ok(())
    };
    if within(2 * DEADLINE, paying).await.is_err() || !team.debts.are_paid() {
        warn!(
            consumer = consumer.name,
            "messages are left to their leases"
        );
    }
    let mut total = Swept::default();
    for result in results {
        total.add(result?);
    }
    Ok(total)
}

/// Works on one connection until a poll has nothing for this worker, the connection fails, or the
/// `shutdown_timeout` is over (W32). Also returns the session of the last take.
async fn shift<'m, C, P, F>(
    team: &Team<'_>,
    hand: &mut Hand<'_>,
    mut connection: C,
    handler: &F,
) -> (Result<(), Error>, Session)
where
    C: Connection<P>,
    F: for<'t> Fn(Handle<'t, C, P>, &'t Message<'m>) -> HandlerFuture<'t> + Sync,
{
    let silences = team.silences.load(Relaxed);
    let mut handler = for_one::<C::Driver, _>(handler);
    handler.pulse = Some(team.pulse);
    let mut run = Run::new(team.consumer, &Protocol, connection.driver(), handler);
    let serving = async {
        loop {
            let share = team.next_share(run.connection).await?;
            if share.messages.is_empty() {
                return Ok(());
            }
            hand.messages = share.messages;
            team.idle.fetch_sub(1, Relaxed);
            let result = hand.play(&mut run, share.suspect).await;
            team.idle.fetch_add(1, Relaxed);
            result?;
        }
    };
    let (result, is_cancelled): (Result<(), Error>, _) =
        match select(pin!(serving), pin!(team.shutdown_deadline())).await {
            Either::Left((result, _)) => (result, false),
            Either::Right(_) => (Ok(()), true),
        };
    let session = mem::take(&mut run.session);
    drop(run);
    if is_cancelled && hand.started > 0 {
        let (consumer, id) = (&*team.consumer.name, &*hand.messages[0].message.id);
        warn!(
            consumer,
            id, "a handler was cancelled at the shutdown timeout"
        );
        hand.started = 0;
    }
    if result.as_ref().is_err_and(Error::is_silent) {
        team.silences.fetch_add(1, Relaxed);
    }
    // Connections fall silent together, and finding that out for each would take a deadline each.
    if is_cancelled || team.silences.load(Relaxed) != silences {
        connection.driver().abandon();
    } else {
        close_if_useless(&mut connection, result.as_ref().err()).await;
    }
    (result, session)
}

/// Records the failure of a handler that has lost its connection (W7).
async fn record_anew<C: Connection<P>, P>(
    team: &Team<'_>,
    hand: &mut Hand<'_>,
    mut connection: C,
    lost: &Session,
    failure: HandlerError,
) -> Result<(), Error> {
    let (consumer, delivery) = (team.consumer, hand.messages[0].delivery());
    let recording = async {
        end_session(consumer, connection.driver(), lost).await?;
        record(
            consumer,
            &Protocol,
            connection.driver(),
            &delivery,
            Error::handler(failure),
        )
        .await
    };
    let result = recording.await;
    close_if_useless(&mut connection, result.as_ref().err()).await;
    hand.finish(vec![result]).map(drop)
}

/// Empties the hand. The next poll, or the end of `work`, gives its messages back.
fn leave_debts(team: &Team<'_>, hand: &mut Hand<'_>, session: Session) {
    if !hand.messages.is_empty() {
        let untouched = hand.messages.split_off(hand.started);
        team.debts.end(session);
        team.debts.interrupt(mem::take(&mut hand.messages));
        team.debts.give_back(untouched);
    }
    (hand.started, hand.failure) = (0, None);
}
