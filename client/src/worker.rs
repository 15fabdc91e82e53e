//! Processes stored messages on many connections.
//!
//! A worker is asleep, hungry or busy. It gets a connection before it becomes hungry, and the first
//! hungry worker polls one message for each of them. A leased message therefore waits neither for a
//! handler nor for the pool.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{sync::Mutex, time};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    driver::{Connection, Driver},
    error::{Error, HandlerError},
    failure::unrecorded,
    handler::{Handle, HandlerFuture, one_by_one},
    inbox::protocol::Scope,
    lease::{Leased, give_back, poll},
    level::record,
    lost::leave_demoted,
    message::Message,
    outcome::{Outcome, Swept},
    protocol::Protocol,
    run::Run,
    state::State,
};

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
    let team = Team::new(consumer);
    let connect = || async { connect().await.map_err(Error::database) };
    let worker = |_| async {
        let mut swept = Swept::default();
        let wake_up = || async {
            team.sleep().await;
            connect().await
        };
        while let Some(connection) = team.stop.run_until_cancelled(wake_up()).await {
            let shift = async {
                let mut connection = connection?;
                let served = team.serve(connection.driver(), &handler, &mut swept).await;
                leave_demoted(&mut connection, served.as_ref().err()).await;
                // The pool may have room for no other.
                drop(connection);
                if let Some(interrupted) = served?
                    && let Some(connection) = team.stop.run_until_cancelled(connect()).await
                {
                    let mut connection = connection?;
                    swept.count(team.record(connection.driver(), interrupted).await)?;
                }
                Ok(())
            };
            shift.await.or_else(|error| team.survive(error))?;
        }
        Ok(swept)
    };
    consumer.wake.notify_one();
    let workers: FuturesUnordered<_> = (0..concurrency).map(worker).collect();
    let mut total = Swept::default();
    for result in workers.collect::<Vec<Result<Swept, Error>>>().await {
        total.add(result?);
    }
    Ok(total)
}

/// A message whose connection was lost, and the failure that is left to record.
struct Interrupted(Leased, HandlerError);

/// The state that the workers share.
struct Team<'c> {
    consumer: &'c State,
    /// Also cancelled by a wrong configuration.
    stop: CancellationToken,
    /// Only its holder wakes up, so an idle team polls once in each interval.
    alarm: Mutex<()>,
    /// How many workers wait for `shares`.
    hungry: AtomicUsize,
    /// The result of the last poll, with an entry for each worker that was hungry then. The mutex is
    /// fair, so those workers come first.
    shares: Mutex<VecDeque<Option<Leased>>>,
}

impl<'c> Team<'c> {
    fn new(consumer: &'c State) -> Self {
        Self {
            consumer,
            stop: consumer.stop.child_token(),
            alarm: Mutex::default(),
            hungry: AtomicUsize::new(0),
            shares: Mutex::default(),
        }
    }

    async fn sleep(&self) {
        let _alarm = self.alarm.lock().await;
        _ = time::timeout(self.consumer.poll_interval, self.consumer.wake.notified()).await;
    }

    /// Processes messages until a poll has none for this worker, or one is interrupted.
    async fn serve<'m, D, F>(
        &self,
        connection: &mut D,
        handler: &F,
        swept: &mut Swept,
    ) -> Result<Option<Interrupted>, Error>
    where
        D: Driver,
        F: for<'t> Fn(D::Handle<'t>, &'t Message<'m>) -> HandlerFuture<'t> + Sync,
    {
        let mut run = Run::new(
            self.consumer,
            &Protocol,
            connection,
            one_by_one::<D, _>(handler),
        );
        loop {
            self.hungry.fetch_add(1, Relaxed);
            let mut shares = self.shares.lock().await;
            let hungry = self.hungry.fetch_sub(1, Relaxed);
            if shares.is_empty() && !self.stop.is_cancelled() {
                *shares = self.poll(run.connection, hungry).await?;
            }
            let Some(polled) = shares.pop_front().flatten() else {
                return Ok(None);
            };
            if self.stop.is_cancelled() {
                drop(shares);
                give_back(self.consumer, run.connection, &[polled]).await?;
                return Ok(None);
            }
            let result = {
                let delivery = polled.delivery();
                let mut handling = pin!(run.one(&delivery));
                // A crash would now count against this message, so no other handler may start. The
                // lease limits that, or a handler that hangs would stop them all.
                if polled.is_alone
                    && let Ok(result) = time::timeout(self.consumer.lease, &mut handling).await
                {
                    result
                } else {
                    drop(shares);
                    handling.await
                }
            };
            if let Some(failure) = result.as_ref().err().and_then(unrecorded) {
                return Ok(Some(Interrupted(polled, failure)));
            }
            swept.count(result)?;
        }
    }

    async fn record<D: Driver>(
        &self,
        connection: &mut D,
        Interrupted(polled, failure): Interrupted,
    ) -> Result<Outcome, Error> {
        let (delivery, error) = (polled.delivery(), Error::handler(failure));
        let result = record(self.consumer, &Protocol, connection, &delivery, error).await;
        // The last poll was not empty.
        self.consumer.wake.notify_one();
        result
    }

    async fn poll<D: Driver>(
        &self,
        connection: &mut D,
        hungry: usize,
    ) -> Result<VecDeque<Option<Leased>>, Error> {
        let polled = poll(self.consumer, connection, hungry, Scope::Heads).await?;
        if !polled.is_empty() {
            // There may be work for another one, also after a short poll: that ends at 16 MiB.
            self.consumer.wake.notify_one();
        }
        let mut polled = polled.into_iter();
        Ok((0..hungry).map(|_| polled.next()).collect())
    }

    /// Logs an error that may pass. Stops all workers and returns the error if it cannot.
    fn survive(&self, error: Error) -> Result<(), Error> {
        let cause = error.of_inbox().unwrap_or(&error);
        let (consumer, sqlstate) = (&*self.consumer.name, cause.sqlstate());
        // An invalid argument, a missing database or schema, a missing object or privilege.
        if matches!(
            sqlstate.and_then(|it| it.get(..2)),
            Some("22" | "3D" | "3F" | "42")
        ) {
            self.stop.cancel();
            return Err(error);
        }
        // Only the server's texts can quote a payload.
        let reason = sqlstate.is_none().then(|| cause.to_string());
        warn!(consumer, sqlstate, reason, "a worker will try again");
        Ok(())
    }
}
