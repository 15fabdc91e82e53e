//! Takes connections from a pool, and replaces those that have died, have fallen silent, or lead to a
//! demoted primary.

use std::mem;

use crate::{
    deadline::{DEADLINE, within},
    driver::Driver,
    error::Error,
    inbox::session::{self, Session},
};

/// A pool's connection. It goes back to the pool when it is dropped.
pub trait Pooled<D>: Send {
    fn driver(&mut self) -> &mut D;

    /// Keeps the pool from handing it out again. It neither waits for the server nor cancels a
    /// statement, which could be a COMMIT (W40).
    fn close(self: Box<Self>);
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
}

impl<'r, D, G> Slot<'r, D, G> {
    pub(crate) fn new(connect: &'r (dyn Fn() -> G + Sync)) -> Self {
        Self {
            connect,
            current: None,
            session: Session::default(),
        }
    }

    /// Returns an empty slot for the same pool.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.connect)
    }
}

impl<'r, D: Driver, G: Future<Output = Connected<'r, D>>> Slot<'r, D, G> {
    pub(crate) async fn get(&mut self) -> Result<&mut D, Error> {
        Ok(self.get_with_session().await?.0)
    }

    pub(crate) async fn get_with_session(&mut self) -> Result<(&mut D, &mut Session), Error> {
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
        if let Some(connection) = self.current.as_mut().filter(|_| error.is_read_only()) {
            leave_demoted_primary(connection.driver()).await;
        }
        if error.needs_new_connection() {
            self.close();
        }
    }

    /// Runs [`check`](Self::check) on the error of a result, and returns the result.
    pub(crate) async fn checked<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(error) = &result {
            self.check(error).await;
        }
        result
    }

    pub(crate) fn close(&mut self) {
        if let Some(connection) = self.current.take() {
            connection.close();
        }
    }

    /// Returns the connection to the pool. If it was closed instead, returns the session that is left.
    pub(crate) fn release(&mut self) -> Option<Session> {
        let session = mem::take(&mut self.session);
        self.current.take().is_none().then_some(session)
    }
}

/// Lets a session end itself, because only a new one finds the successor (W24). Closing the connection
/// would not reach through PgBouncer, and sqlx cannot close one that is only borrowed.
pub(crate) async fn leave_demoted_primary(connection: &mut impl Driver) {
    _ = within(DEADLINE, session::end_own().autocommit(connection)).await;
    // This fails once the driver has seen the socket close, which is what a pool asks it.
    _ = connection.begin(None).await;
}
