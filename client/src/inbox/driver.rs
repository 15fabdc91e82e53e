//! The drivers, and what counts as a connection of one.

use std::{borrow::Cow, marker::PhantomData, ops::DerefMut};

use futures_util::future::BoxFuture;

use super::error::Error;

pub(crate) mod echo;
#[cfg(feature = "sqlx")]
mod sqlx;
#[cfg(feature = "sync")]
pub(crate) mod sync;
#[cfg(feature = "tokio-postgres")]
pub(crate) mod tokio_postgres;
pub(crate) mod transaction;

/// The isolation level of a handler's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Isolation {
    /// READ COMMITTED
    ReadCommitted,
    /// REPEATABLE READ
    RepeatableRead,
    /// SERIALIZABLE
    Serializable,
}

/// What a new transaction does on a connection that is inside one already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nesting {
    /// Nothing is checked. The caller has passed the connection, and the driver decides what happens.
    Unchecked,
    /// The open transaction is rolled back and the new one fails, so that we never commit somebody else's work (W1). An
    /// open transaction that has run no query yet is accepted.
    ///
    /// Neither driver knows of a BEGIN that was sent as SQL. We therefore send `BEGIN NOT DEFERRABLE`, which the server
    /// refuses after a transaction's first query. That costs no extra round trip, and the option has no other effect on
    /// a transaction that writes.
    Refused,
    /// The new transaction is a savepoint in a test's transaction, and keeps the test's isolation level.
    Savepoint,
}

#[cfg(any(feature = "sqlx", feature = "deadpool", feature = "bb8"))]
impl Nesting {
    /// Returns the statement that begins a top-level transaction.
    pub(crate) fn begin_sql(self, isolation: Option<Isolation>) -> String {
        let level = match isolation {
            None => "",
            Some(Isolation::ReadCommitted) => " ISOLATION LEVEL READ COMMITTED",
            Some(Isolation::RepeatableRead) => " ISOLATION LEVEL REPEATABLE READ",
            Some(Isolation::Serializable) => " ISOLATION LEVEL SERIALIZABLE",
        };
        let guard = match self {
            Self::Refused => " NOT DEFERRABLE",
            _ => "",
        };
        format!("BEGIN{level}{guard}")
    }
}

/// Fails unless the connection of a `test_pool` is inside a transaction. If we began the test's transaction ourselves,
/// nobody would end it, and the connection's next users would lose their writes too.
#[cfg(any(feature = "sqlx", feature = "tokio-postgres"))]
async fn require_test(connection: &mut impl Driver) -> Result<(), Error> {
    let probe = "SAVEPOINT inbox_test; RELEASE inbox_test".to_owned();
    match connection.probe(probe).await {
        Err(error) if error.sqlstate() == Some("25P01") => {
            Err(Error::database(crate::inbox::error::NoTest))
        }
        result => result.map(drop),
    }
}

/// A parameter of a statement. The statement converts it if it needs another type.
#[derive(Debug, Clone)]
pub enum Value<'a> {
    Text(Option<Cow<'a, str>>),
    Bytes(Option<&'a [u8]>),
    TextArray(Vec<Option<Cow<'a, str>>>),
    BytesArray(Vec<Option<&'a [u8]>>),
}

/// A row that a statement returns: JSON in the first column, and bytes in all others.
#[derive(Debug)]
pub struct Row {
    pub json: String,
    pub bytes: Vec<Option<Vec<u8>>>,
}

/// The transaction that a call of the module [`inbox`](crate::inbox) needs: a `&tokio_postgres::Transaction`, or the
/// `&mut PgConnection` of an `sqlx::Transaction`.
pub trait Executor<'t>: Send {
    /// Runs a statement and returns its rows.
    #[doc(hidden)]
    fn query(self, sql: String, values: Vec<Value<'t>>) -> BoxFuture<'t, Result<Vec<Row>, Error>>;
}

/// A driver's own connection: `tokio_postgres::Client` or `sqlx::PgConnection`.
pub trait Driver: Send + 'static {
    /// The driver's transaction. It rolls back when it is dropped.
    type Transaction<'c>: Send;

    /// What a handler gets a mutable reference to: `tokio_postgres::Transaction` or `sqlx::PgConnection`.
    type Db<'c>: Send;

    #[doc(hidden)]
    type Handle<'t>: Executor<'t>;

    /// Begins a transaction. Fails if the server does not answer within 10 seconds.
    #[doc(hidden)]
    fn begin(
        &mut self,
        isolation: Option<Isolation>,
        nesting: Nesting,
    ) -> BoxFuture<'_, Result<Self::Transaction<'_>, Error>>;

    #[doc(hidden)]
    fn db<'t, 'c>(transaction: &'t mut Self::Transaction<'c>) -> &'t mut Self::Db<'c>;

    #[doc(hidden)]
    fn handle<'t>(transaction: &'t mut Self::Transaction<'_>) -> Self::Handle<'t>;

    /// Runs statements in one request, and returns the text in their last row, for `echo::check`.
    #[doc(hidden)]
    fn echo<'t>(
        transaction: &'t mut Self::Transaction<'_>,
        sql: String,
    ) -> BoxFuture<'t, Result<Option<String>, Error>>;

    /// Does the same as `echo` without a transaction, for `echo::probe`.
    #[doc(hidden)]
    fn probe(&mut self, sql: String) -> BoxFuture<'_, Result<Option<String>, Error>>;

    #[doc(hidden)]
    fn commit<'c>(
        transaction: Self::Transaction<'c>,
        nesting: Nesting,
    ) -> BoxFuture<'c, Result<(), Error>>;

    /// Whether the driver will roll the whole transaction back before its next statement.
    #[doc(hidden)]
    fn has_queued_rollback(_: &Self::Transaction<'_>) -> bool {
        false
    }

    /// Runs the statement `check`, and rolls back.
    #[doc(hidden)]
    fn roll_back<'c>(
        transaction: Self::Transaction<'c>,
        check: String,
    ) -> BoxFuture<'c, Result<(), Error>>;

    /// Runs a statement in a transaction of its own.
    #[doc(hidden)]
    fn autocommit<'c>(
        &'c mut self,
        sql: String,
        values: Vec<Value<'c>>,
    ) -> BoxFuture<'c, Result<Vec<Row>, Error>>;
}

/// A `tokio_postgres::Client`, an `sqlx::PgConnection`, or whatever dereferences to one of them. The
/// connections that deadpool-postgres, bb8 and sqlx take from their pools do.
///
/// The compiler infers the parameter. It only tells the two implementations apart.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a connection of tokio-postgres or sqlx",
    note = "take a connection from the pool first, and enable the feature `sqlx` for sqlx"
)]
pub trait Connection<Path>: Send {
    /// The driver's own connection.
    type Driver: Driver;

    #[doc(hidden)]
    fn driver(&mut self) -> &mut Self::Driver;
}

/// The `Path` of a `Connection` that is the driver's own type.
#[derive(Debug)]
pub struct Direct;

/// The `Path` of a `Connection` that dereferences to another one.
#[derive(Debug)]
pub struct Inner<Path>(PhantomData<Path>);

impl<D: Driver> Connection<Direct> for D {
    type Driver = D;

    fn driver(&mut self) -> &mut D {
        self
    }
}

impl<C, Path> Connection<Inner<Path>> for C
where
    C: DerefMut<Target: Connection<Path>> + Send,
{
    type Driver = <C::Target as Connection<Path>>::Driver;

    fn driver(&mut self) -> &mut Self::Driver {
        (**self).driver()
    }
}
