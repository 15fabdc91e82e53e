//! Errors.

use std::{error::Error as StdError, iter::successors};

/// Limits the search through an error's causes, which can form a cycle.
const MOST_CAUSES: usize = 100;

/// The error of a handler. The operator `?` converts any error into it.
pub type HandlerError = Box<dyn StdError + Send + Sync>;

/// Why a call has failed. Do not acknowledge the message: repeat it, which is always safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The database reported an error or cannot be reached.
    #[error("{}", with_advice(.0))]
    Database(#[source] HandlerError),

    /// The handler returned an error, panicked or took too long, or the server refused to commit
    /// what it had written.
    #[doc(hidden)]
    #[error("the handler failed: {}{}", with_causes(.source), why_not_recorded(.record_error))]
    #[non_exhaustive]
    Handler {
        /// What went wrong.
        source: HandlerError,
        /// Why the inbox could not record the failure. It does not count as an attempt then.
        record_error: Option<Box<Self>>,
    },

    /// The connection was lost during COMMIT, so the result is unknown. Let the broker deliver the
    /// message again. The inbox then knows whether it was processed.
    #[error("the connection was lost during COMMIT: {}", with_causes(.0))]
    CommitUnknown(#[source] HandlerError),

    /// The inbox returned something unknown. That is a bug, because a newer inbox keeps its answers.
    #[error("the inbox returned an unknown answer: {0}")]
    Answer(#[from] serde_json::Error),
}

impl Error {
    pub(crate) fn database(source: impl Into<HandlerError>) -> Self {
        Self::Database(source.into())
    }

    pub(crate) fn silent() -> Self {
        Self::database(Silent)
    }

    /// The error of a failed BEGIN. The server raises 25001 if the connection is inside a transaction.
    pub(crate) fn at_begin(source: impl Into<HandlerError>) -> Self {
        let source = source.into();
        match sqlstate_in(&*source) {
            Some("25001") => Self::database(InTransaction(Some(source))),
            _ => Self::Database(source),
        }
    }

    /// The error of a failed COMMIT. We know that the transaction was rolled back only if the server itself has
    /// reported an error and keeps the session. In all other cases, it may have committed.
    pub(crate) fn at_commit(source: impl Into<HandlerError>) -> Self {
        let source = source.into();
        if keeps_session(&source) {
            Self::Database(source)
        } else {
            Self::CommitUnknown(source)
        }
    }

    /// Returns whether this is a deadlock or a `lock_timeout`.
    pub(crate) fn is_lock_failure(&self) -> bool {
        matches!(self.sqlstate(), Some("40P01" | "55P03"))
    }

    /// Returns whether the transaction may succeed if it is run again: another transaction was
    /// faster (40001), or there was a deadlock (40P01).
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self.sqlstate(), Some("40001" | "40P01"))
    }

    /// Returns the SQLSTATE that the server reported, also if your handler wrapped the driver's
    /// error in its own.
    #[must_use]
    pub fn sqlstate(&self) -> Option<&str> {
        sqlstate_in(self)
    }
}

/// Returns the text of an error, with advice if an inbox function was called without a schema and was not found. The
/// server's own hint only suggests type casts. The advice is added to the text instead of wrapping the error, because
/// callers downcast the source to their driver's error type.
fn with_advice(error: &HandlerError) -> String {
    let text = with_causes(error);
    let is_unqualified = text.contains("inbox_") && !text.contains(".inbox_");
    if is_unqualified && sqlstate_in(&**error) == Some("42883") {
        return format!("{text}\nName the inbox's schema, as in `.in_schema(\"inbox\")`.");
    }
    text
}

fn why_not_recorded(error: &Option<Box<Error>>) -> String {
    let text = error
        .as_ref()
        .map(|it| format!("; the failure could not be recorded: {it}"));
    text.unwrap_or_default()
}

#[derive(Debug, thiserror::Error)]
#[error("the database has not answered in time")]
pub(crate) struct Silent;

#[derive(Debug, thiserror::Error)]
#[error(
    "the pool's connection was inside a transaction, which is now rolled back. If that is a test's, give the \
     consumer `test_pool(true)`"
)]
pub(crate) struct InTransaction(#[source] pub(crate) Option<HandlerError>);

#[derive(Debug, thiserror::Error)]
#[error(
    "`test_pool` is set, but no test has begun a transaction on the pool's connection. Outside tests, remove that option"
)]
pub(crate) struct NoTest;

/// The details of an error of the server.
pub(crate) struct ServerReport<'e> {
    pub(crate) sqlstate: &'e str,
    keeps_session: bool,
    #[cfg_attr(not(feature = "consumer"), expect(dead_code))]
    pub(crate) has_position: bool,
    #[cfg_attr(not(feature = "kafka"), expect(dead_code))]
    pub(crate) constraint: Option<&'e str>,
}

/// Returns an error and its causes.
pub(crate) fn chain<'e>(
    error: &'e (dyn StdError + 'static),
) -> impl Iterator<Item = &'e (dyn StdError + 'static)> {
    successors(Some(error), |&error| error.source()).take(MOST_CAUSES)
}

pub(crate) fn sqlstate_in<'e>(error: &'e (dyn StdError + 'static)) -> Option<&'e str> {
    server_report(error).map(|report| report.sqlstate)
}

/// Returns whether the server itself has reported this error, and goes on with the session.
pub(crate) fn keeps_session(error: &HandlerError) -> bool {
    server_report(&**error).is_some_and(|report| {
        let ends_session = ["08", "57P"]
            .iter()
            .any(|it| report.sqlstate.starts_with(it));
        report.keeps_session && !ends_session
    })
}

/// Finds the server's error among an error and its causes.
pub(crate) fn server_report<'e>(error: &'e (dyn StdError + 'static)) -> Option<ServerReport<'e>> {
    chain(error).find_map(|error| {
        #[cfg(feature = "tokio-postgres")]
        if let Some(error) = error.downcast_ref::<tokio_postgres::error::DbError>() {
            use tokio_postgres::error::Severity;
            return Some(ServerReport {
                sqlstate: error.code().code(),
                keeps_session: error.parsed_severity() == Some(Severity::Error),
                has_position: error.position().is_some(),
                constraint: error.constraint(),
            });
        }
        #[cfg(feature = "sqlx")]
        if let Some(error) = error.downcast_ref::<Box<dyn sqlx::error::DatabaseError>>() {
            use sqlx::postgres::{PgDatabaseError, PgSeverity};
            let error = error.try_downcast_ref::<PgDatabaseError>()?;
            return Some(ServerReport {
                sqlstate: error.code(),
                keeps_session: error.severity() == PgSeverity::Error,
                has_position: error.position().is_some(),
                constraint: error.constraint(),
            });
        }
        let _ = error;
        None
    })
}

/// Returns the text of an error and its causes: the driver's own text is only "db error".
pub(crate) fn with_causes(error: &HandlerError) -> String {
    let mut text = error.to_string();
    for cause in chain(&**error).skip(1) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
