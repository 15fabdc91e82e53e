//! Takes connections from a pool, and replaces those that have died, have fallen silent, lead to a
//! demoted primary, have an outdated library, or were spoiled by a handler.

use std::mem;

use crate::{
    deadline::{DEADLINE, within},
    driver::{Driver, Nesting, echo},
    error::Error,
    inbox::session::{self, Session},
};

/// A pool's connection. It goes back to the pool when it is dropped.
pub trait Pooled<D>: Send {
    fn driver(&mut self) -> &mut D;

    /// Keeps the pool from handing it out again. It neither waits for the server nor cancels a
    /// statement, which could be a COMMIT (W40).
    fn close(self: Box<Self>);

    /// Whether the driver would make a savepoint of the next transaction, whose commit commits nothing.
    /// tokio-postgres always sends a real BEGIN and COMMIT.
    fn is_in_transaction(&self) -> bool;

    /// Gives it back if a call is dropped while a handler may have used it.
    fn release_unchecked(self: Box<Self>);
}

/// Fails if a handler that did not finish has left the connection unusable.
async fn probe<D: Driver>(connection: &mut (dyn Pooled<D> + '_)) -> Result<(), Error> {
    if connection.is_in_transaction() {
        return Err(Error::database("the handler has left a savepoint open"));
    }
    echo::probe(connection.driver()).await
}

/// Probes a connection in the background, before the pool can hand it out again. It keeps its slot while its last
/// statement runs, up to the limit. If it were closed at once, cancelled calls could fill the server with waiting sessions.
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
    /// The session whose transaction may still hold messages. If its connection is closed, the next
    /// one ends it.
    session: Session,
    /// Whether a handler may have used the connection since the last [`checked`](Self::checked).
    is_lent: bool,
}

impl<D, G> Drop for Slot<'_, D, G> {
    fn drop(&mut self) {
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
            session: Session::default(),
            is_lent: false,
        }
    }

    /// Returns an empty slot for the same pool.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.connect)
    }

    /// Returns the connection to the pool. If it was closed instead, returns the session that is left.
    pub(crate) fn release(&mut self) -> Option<Session> {
        let session = mem::take(&mut self.session);
        self.current.take().is_none().then_some(session)
    }
}

impl<'r, D: Driver, G: Future<Output = Connected<'r, D>>> Slot<'r, D, G> {
    pub(crate) async fn get(&mut self) -> Result<&mut D, Error> {
        Ok(self.get_with_session().await?.0)
    }

    /// Returns the connection for a handler's transaction, whose result must go through [`checked`](Self::checked).
    pub(crate) async fn lend(&mut self) -> Result<(&mut D, &mut Session), Error> {
        self.is_lent = true;
        self.get_with_session().await
    }

    async fn get_with_session(&mut self) -> Result<(&mut D, &mut Session), Error> {
        let connection = match self.current.take() {
            Some(connection) => connection,
            None => {
                let mut connection = (self.connect)().await?;
                if let Err(error) = session::end(connection.driver(), &self.session).await {
                    connection.close();
                    return Err(error);
                }
                self.session = Session::default();
                connection
            }
        };
        Ok((self.current.insert(connection).driver(), &mut self.session))
    }

    /// Closes the connection if this error has shown that it is useless.
    pub(crate) async fn check(&mut self, error: &Error) {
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

    /// Returns the result of a transaction, after [`check`](Self::check) if it is an error. Every outcome passes
    /// here, and counts only if the top-level transaction has ended (W5).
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
        if let Some(connection) = self.current.take() {
            connection.close();
        }
    }
}

/// Lets a session end itself, because only a new one finds a demoted primary's successor, or loads the new library (W24).
/// Closing the connection would not reach through PgBouncer, and sqlx cannot close one that is only borrowed.
pub(crate) async fn end_own_session(connection: &mut impl Driver) {
    _ = within(DEADLINE, session::end_own().autocommit(connection)).await;
    // This fails once the driver has seen the socket close, which is what a pool asks it.
    _ = connection.begin(None, Nesting::Unchecked).await;
}
