//! The caller's own transaction, which `Key::process` takes over and ends.

use futures_util::future::BoxFuture;

use super::{Row, Value, echo::Echo};
use crate::inbox::error::{Error, HandlerError};

/// The savepoint between the claim and the work.
pub(crate) const WORK: &str = "inbox_work";

/// A transaction that [`Key::process`](crate::inbox::Key::process) accepts: an `sqlx::PgTransaction`, a
/// `tokio_postgres::Transaction`, or with the feature `deadpool` a `deadpool_postgres::Transaction`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a transaction of sqlx or tokio-postgres",
    note = "pass the transaction itself, and enable its feature of `sequential-inbox`: `sqlx` or `deadpool`",
    note = "for the blocking driver, call `process_sync`"
)]
pub trait Transaction: Statements {
    /// What the work gets a mutable reference to: `sqlx::PgConnection`, or else the transaction itself.
    type Db;

    /// Runs the work, and then `check_work`. After an error, the caller must roll back to a savepoint that it has set before.
    #[doc(hidden)]
    fn lend<'t, W>(&'t mut self, work: W) -> BoxFuture<'t, Result<(), HandlerError>>
    where
        W: for<'d> Work<&'d mut Self::Db> + 't;
}

/// An `async` closure or function that is `Send`, and whose future is too. A bound on `AsyncFnOnce` cannot say that.
pub trait Work<Db>: Send {
    #[doc(hidden)]
    type Future: Future<Output = Result<(), HandlerError>> + Send;

    #[doc(hidden)]
    fn start(self, db: Db) -> Self::Future;
}

impl<Db, F, G> Work<Db> for F
where
    F: FnOnce(Db) -> G + Send,
    G: Future<Output = Result<(), HandlerError>> + Send,
{
    type Future = G;

    fn start(self, db: Db) -> G {
        self(db)
    }
}

/// What the client itself does with the transaction, also with one of the blocking driver.
pub trait Statements: Send {
    /// Runs a statement and returns its rows.
    fn rows<'t>(
        &'t mut self,
        sql: String,
        values: Vec<Value<'t>>,
    ) -> BoxFuture<'t, Result<Vec<Row>, Error>>;

    /// Runs statements in one request, and returns the text in their last row.
    fn script(&mut self, sql: String) -> BoxFuture<'_, Result<Option<String>, Error>>;

    fn end_with_commit<'t>(self) -> BoxFuture<'t, Result<(), Error>>
    where
        Self: 't;

    /// Ignores errors, because the server also rolls back when it loses the connection.
    fn end_with_rollback<'t>(self) -> BoxFuture<'t, ()>
    where
        Self: 't;
}

/// Runs the deferred constraints and triggers now, while their error can still be recorded, and then releases the work's
/// savepoint. It also fails if the work has aborted or ended the transaction. COMMIT would roll an aborted one back, and
/// report no error.
///
/// The check is rolled back, because nothing else gives each constraint its own mode back. IMMEDIATE would outlast a
/// nested transaction, and fail the next message's work. ALL DEFERRED would also defer those that were immediate.
///
/// COMMIT must wait for the answer. After a failed check, it would roll back the claim and the caller's earlier writes,
/// and after a misread one, it would commit.
pub(crate) fn check_work<'t>(
    transaction: &'t mut impl Statements,
    savepoint: &str,
) -> BoxFuture<'t, Result<(), Error>> {
    let trial = "SAVEPOINT inbox_check; SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO inbox_check";
    execute(transaction, &format!("{trial}; RELEASE {savepoint}"))
}

/// Runs statements, and fails unless the answer is theirs (see `echo.rs`).
pub(crate) fn execute<'t>(
    transaction: &'t mut impl Statements,
    sql: &str,
) -> BoxFuture<'t, Result<(), Error>> {
    let echo = Echo::new();
    let answer = transaction.script(echo.after(sql));
    Box::pin(async move { echo.expect(answer.await?) })
}
