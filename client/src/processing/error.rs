//! What an error means for a consumer: whether it retries, counts an attempt, or replaces the connection.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tokio::time::{self, error::Elapsed};

use crate::inbox::error::{
    Error, HandlerError, InTransaction, NoTest, Silent, chain, keeps_session, server_report,
};

impl Error {
    pub(crate) fn handler(source: HandlerError) -> Self {
        Self::Handler {
            source,
            record_error: None,
        }
    }

    /// Returns the error of the client's last call to the inbox, as opposed to a handler's error. If a handler has
    /// failed, that is the error which kept its failure from being recorded, or `None`.
    pub(crate) fn of_inbox(&self) -> Option<&Self> {
        match self {
            Self::Handler { record_error, .. } => record_error.as_deref(),
            error => Some(error),
        }
    }

    /// Returns whether a call of the inbox has failed because of a wrong configuration, so that no repeat can help.
    pub(crate) fn is_misconfiguration(&self) -> bool {
        match self.sqlstate().and_then(|it| it.get(..2)) {
            // The database is missing.
            Some("3D") => true,
            // An invalid argument, or a missing schema, object or privilege. A refused login can have the same
            // SQLSTATE, but may only be maintenance.
            Some("22" | "3F" | "42") => !self.needs_new_connection(),
            _ => false,
        }
    }

    /// Returns whether the server refuses the inbox's writes, as a demoted primary does.
    pub(crate) fn is_read_only(&self) -> bool {
        self.of_inbox().and_then(Self::sqlstate) == Some("25006")
    }

    /// Returns whether the last call to the inbox needs a symbol that is missing in the library which its session has
    /// loaded, as after an upgrade of the extension. A call of a function that is not installed fails with the same
    /// SQLSTATE, but that error has a position in the statement.
    pub(crate) fn has_outdated_library(&self) -> bool {
        let report = self.of_inbox().and_then(|it| server_report(it));
        report.is_some_and(|it| it.sqlstate == "42883" && !it.has_position)
    }

    /// Returns whether the server's session is alive, but only a new one can run the inbox's calls.
    pub(crate) fn needs_new_session(&self) -> bool {
        self.is_read_only() || self.has_outdated_library()
    }

    /// Returns whether one of the client's own statements has missed its deadline.
    pub(crate) fn is_silent(&self) -> bool {
        self.of_inbox()
            .is_some_and(|error| chain(error).any(|it| it.is::<Silent>()))
    }

    pub(crate) fn is_behind_trial(&self) -> bool {
        matches!(self.of_inbox(), Some(Self::Database(source)) if source.is::<BehindTrial>())
    }

    /// Returns whether the pool has handed out a connection that is inside a transaction, or a `test_pool` has handed
    /// out one that is not.
    pub(crate) fn has_wrong_nesting(&self) -> bool {
        matches!(self.of_inbox(), Some(Self::Database(source)) if source.is::<InTransaction>() || source.is::<NoTest>())
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.sqlstate() == Some("53100")
    }

    /// Returns whether the server has run out of disk, memory or connections.
    pub(crate) fn lacks_resources(&self) -> bool {
        self.sqlstate().is_some_and(|it| it.starts_with("53"))
    }

    /// Returns whether the last call to the inbox has met an *outage*: a failure that says nothing about the message,
    /// and therefore uses no attempt.
    pub(crate) fn is_outage(&self) -> bool {
        self.needs_new_connection()
            || self.is_behind_trial()
            || self.has_wrong_nesting()
            || self.of_inbox().is_some_and(Self::lacks_resources)
    }

    /// Returns whether this connection is useless for further calls to the inbox: it is lost or does not answer, or its
    /// session is read-only or has an outdated library.
    pub(crate) fn needs_new_connection(&self) -> bool {
        match self.of_inbox() {
            _ if self.is_behind_trial() || self.has_wrong_nesting() => false,
            Some(Self::Database(source)) => !keeps_session(source) || self.needs_new_session(),
            Some(Self::CommitUnknown(_)) => true,
            _ => false,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("an earlier COMMIT is still waiting, probably for the synchronous standby")]
pub(crate) struct BehindTrial;

/// A handler without a `timeout` has reached its limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "the handler has run for {0:?}, which is the default limit. If it needs longer, set the option `timeout`"
)]
pub(crate) struct DefaultLimit(pub(crate) Duration);

/// Returns whether a handler has failed because its time was up.
pub(crate) fn is_timeout(failure: &HandlerError) -> bool {
    failure.is::<Elapsed>() || failure.is::<DefaultLimit>()
}

/// The retries of a transaction after serialization failures and deadlocks: six within about a second.
pub(crate) struct Conflicts(ExponentialBackoff);

impl Conflicts {
    pub(crate) fn new() -> Self {
        let pauses = ExponentialBuilder::default().with_min_delay(Duration::from_millis(10));
        Self(pauses.with_max_times(6).with_jitter().build())
    }

    /// If the error is a conflict and a retry is left, waits for the backoff and returns `true`.
    pub(crate) async fn may_retry(&mut self, error: &Error) -> bool {
        if error.is_conflict()
            && let Some(pause) = self.0.next()
        {
            time::sleep(pause).await;
            return true;
        }
        false
    }
}
