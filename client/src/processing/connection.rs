//! Takes connections from a pool, and replaces those that have died, no longer answer, lead to a demoted primary, have
//! an outdated library, or were left unusable by a handler.

use std::mem;

use super::{
    echo,
    loan::Lender,
    session::{self, Session},
};
use crate::inbox::{
    deadline::{DEADLINE, within},
    driver::Driver,
    error::Error,
};

/// A pool's connection. It goes back to the pool when it is dropped.
pub trait Pooled<D>: Send {
    fn driver(&mut self) -> &mut D;

    /// Closes the connection, so that the pool does not hand it out again. It neither waits for the server nor cancels
    /// the running statement, which could be a COMMIT (W40).
    fn close(self: Box<Self>);

    /// Whether the driver sees an open transaction. It would then turn our next transaction into a savepoint, whose
    /// commit commits nothing. This is never true for tokio-postgres, which always sends a real BEGIN and COMMIT.
    fn is_in_transaction(&self) -> bool;

    /// Returns the connection to the pool in an unknown state: the call's future was dropped while a handler may have
    /// been using it. Where possible, the connection is probed first.
    fn release_unchecked(self: Box<Self>);

    /// Returns the connection itself if its driver gains nothing from a [`Keeper`].
    fn keep(self: Box<Self>) -> Result<Box<dyn Keeper<D>>, Box<dyn Pooled<D>>>;
}

/// Holds a connection from one handler's transaction to the next, which it can then begin faster.
pub trait Keeper<D>: Lender<D> {
    /// Returns `false` after a transaction that has not committed.
    fn can_lend(&mut self) -> bool;

    fn into_connection(self: Box<Self>) -> Box<dyn Pooled<D>>;
}

/// Fails if a handler that did not finish has left the connection unusable.
async fn probe<D: Driver>(connection: &mut (dyn Pooled<D> + '_)) -> Result<(), Error> {
    if connection.is_in_transaction() {
        return Err(Error::database("the handler has left a savepoint open"));
    }
    echo::probe(connection.driver()).await
}

/// Probes a connection in the background, before the pool can hand it out again, and closes it if the probe fails or
/// takes longer than `limit`.
///
/// The probe waits for the connection's last statement, and the connection counts towards the pool's size meanwhile. If
/// it were closed at once, the pool would open a new one while the old session still runs, and cancelled calls could
/// fill the server with waiting sessions.
#[cfg(any(feature = "sqlx", feature = "deadpool", feature = "bb8"))]
pub(crate) fn release_after_probe<D: Driver>(
    mut connection: Box<dyn Pooled<D>>,
    limit: std::time::Duration,
) {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else {
        return connection.close();
    };
    runtime.spawn(async move {
        if within(limit, probe(&mut *connection)).await.is_err() {
            connection.close();
        }
    });
}

/// What the future `G` of a [`Slot`] returns.
pub(crate) type Connected<'r, D> = Result<Box<dyn Pooled<D> + 'r>, Error>;

/// Holds at most one connection, and takes one when it is needed.
pub(crate) struct Slot<'r, D, G> {
    connect: &'r (dyn Fn() -> G + Sync),
    current: Option<Box<dyn Pooled<D> + 'r>>,
    /// Has the connection instead of `current` from a handler's transaction until the connection's next other use.
    keeper: Option<Box<dyn Keeper<D>>>,
    /// The session of the last take, whose transaction may still lock messages. If its connection gets closed, the slot
    /// terminates that session from the next connection that it takes.
    session: Session,
    /// Whether a handler may have used the connection since the last [`checked`](Self::checked).
    is_lent: bool,
}

impl<D, G> Drop for Slot<'_, D, G> {
    fn drop(&mut self) {
        self.take_back();
        if let Some(connection) = self.current.take_if(|_| self.is_lent) {
            connection.release_unchecked();
        }
    }
}

impl<'r, D, G> Slot<'r, D, G> {
    pub(crate) fn new(connect: &'r (dyn Fn() -> G + Sync)) -> Self {
        Self {
            connect,
            current: None,
            keeper: None,
            session: Session::default(),
            is_lent: false,
        }
    }

    /// Returns an empty slot for the same pool.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.connect)
    }

    /// Returns the connection to the pool. If the slot has none, because it was closed, returns its session instead,
    /// which the caller should terminate with `session::end`.
    pub(crate) fn release(&mut self) -> Option<Session> {
        self.take_back();
        let session = mem::take(&mut self.session);
        self.current.take().is_none().then_some(session)
    }

    fn take_back(&mut self) {
        if let Some(keeper) = self.keeper.take() {
            self.current = Some(keeper.into_connection());
        }
    }
}

impl<'r, D: Driver, G: Future<Output = Connected<'r, D>>> Slot<'r, D, G> {
    pub(crate) async fn get(&mut self) -> Result<&mut D, Error> {
        let connection = self.take_or_connect().await?;
        Ok(self.current.insert(connection).driver())
    }

    /// Takes a connection unless the slot has one. Unlike [`get`](Self::get), this leaves it with its [`Keeper`].
    pub(crate) async fn fill(&mut self) -> Result<(), Error> {
        if self.keeper.is_none() {
            self.get().await?;
        }
        Ok(())
    }

    /// Returns the connection for a handler's transaction, whose result must go through [`checked`](Self::checked).
    pub(crate) async fn lend(&mut self) -> Result<(&mut dyn Lender<D>, &mut Session), Error> {
        self.is_lent = true;
        let kept = match self.keeper.take_if(|it| it.can_lend()) {
            Some(keeper) => Ok(keeper),
            None => self.take_or_connect().await?.keep(),
        };
        let lender: &mut dyn Lender<D> = match kept {
            Ok(keeper) => &mut **self.keeper.insert(keeper),
            Err(connection) => self.current.insert(connection).driver(),
        };
        Ok((lender, &mut self.session))
    }

    async fn take_or_connect(&mut self) -> Connected<'r, D> {
        self.take_back();
        if let Some(connection) = self.current.take() {
            return Ok(connection);
        }
        let mut connection = (self.connect)().await?;
        if let Err(error) = session::end(connection.driver(), &self.session).await {
            connection.close();
            return Err(error);
        }
        self.session = Session::default();
        Ok(connection)
    }

    /// Closes the connection if this error has shown that it is useless.
    pub(crate) async fn check(&mut self, error: &Error) {
        self.take_back();
        if let Some(connection) = self.current.as_mut().filter(|_| error.needs_new_session()) {
            end_own_session(connection.driver()).await;
        }
        if error.needs_new_connection() {
            self.close();
        }
        if let Some(connection) = self.current.as_mut().filter(|_| self.is_lent)
            && within(DEADLINE, probe(&mut **connection)).await.is_err()
        {
            self.close();
        }
    }

    /// Passes on the result of a transaction, and calls [`check`](Self::check) if it is an error. A success becomes an
    /// error if the connection is still inside a transaction, because only a savepoint was released then, and nothing
    /// was committed (W5). Every outcome must pass through here.
    pub(crate) async fn checked<T>(&mut self, mut result: Result<T, Error>) -> Result<T, Error> {
        if result.is_ok()
            && self
                .current
                .as_ref()
                .is_some_and(|it| it.is_in_transaction())
        {
            result = Err(Error::at_commit(
                "a savepoint was left open, so nothing was committed",
            ));
        }
        if let Err(error) = &result {
            self.check(error).await;
        }
        self.is_lent = false;
        result
    }

    pub(crate) fn close(&mut self) {
        self.take_back();
        if let Some(connection) = self.current.take() {
            connection.close();
        }
    }
}

/// Makes a session terminate itself, because only a new session finds a demoted primary's successor, or loads the
/// extension's new library (W24). Closing the connection is not enough: PgBouncer would keep the server's session.
async fn end_own_session(connection: &mut impl Driver) {
    _ = within(DEADLINE, session::end_own().autocommit(connection)).await;
}
