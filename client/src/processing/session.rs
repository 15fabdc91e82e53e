//! Statements about the session in which a take runs, and about its settings.

use std::time::Duration;

use tracing::warn;

use crate::inbox::{
    call::{Call, number, read_json, text},
    deadline::{DEADLINE, within},
    driver::{Driver, Value},
    error::Error,
};

/// The server's side of a transaction.
#[derive(Debug, Clone, Default)]
pub(crate) struct Session {
    pub(super) pid: i32,
    /// The id of the transaction, if it has written.
    transaction: Option<String>,
    /// Whether its COMMIT has been sent.
    pub(crate) is_committing: bool,
}

const ENDED: &str = "the handler has ended its transaction";

/// Returns whether this is the error of a [`Session::assertion`]. The SQLSTATE alone is not enough, because bad data in
/// an unfinished COPY raises the same one.
pub(crate) fn is_failed_assertion(error: &Error) -> bool {
    error.sqlstate() == Some("22P02") && error.to_string().contains(ENDED)
}

impl Session {
    pub(super) fn new(pid: i32, transaction: Option<String>) -> Self {
        Self {
            pid,
            transaction,
            is_committing: false,
        }
    }

    pub(crate) fn has_written(&self) -> bool {
        self.transaction.is_some()
    }

    /// Returns a statement that fails if the transaction has ended.
    pub(crate) fn assertion(&self) -> String {
        let id = self.transaction.as_deref().unwrap_or_default();
        format!(
            "SELECT (CASE WHEN pg_catalog.concat(pg_catalog.pg_current_xact_id_if_assigned()) <> '{id}'
                 THEN '{ENDED}' END)::boolean"
        )
    }

    fn transaction(&self) -> Value<'_> {
        Value::Text(self.transaction.as_deref().map(Into::into))
    }
}

/// Fails if the transaction of the take has been aborted or ended.
pub(crate) fn check(session: &Session) -> Call<'_, ()> {
    Call::new(
        "SELECT (pg_catalog.pg_current_xact_id_if_assigned()::text IS NOT DISTINCT FROM $1)::text",
        [session.transaction()],
        |rows| {
            let ended = || Error::database("the transaction of the take is over");
            read_json::<bool>(rows)?.then_some(()).ok_or_else(ended)
        },
    )
}

/// Returns whether the transaction of `session` is still open. Run the call on another connection.
pub(crate) fn is_open(session: &Session) -> Call<'_, bool> {
    let sql = "SELECT (pg_catalog.pg_xact_status($1::xid8) = 'in progress')::text";
    Call::new(sql, [session.transaction()], read_json)
}

/// Terminates the server process of a connection that the client has closed. That process may still be running a
/// statement, and would keep its messages locked.
///
/// The process is terminated only if it is still in the transaction of `session`. Checking the pid alone would not do,
/// because a pooler passes the process on to other clients afterwards. A process that is running its COMMIT is left
/// alone, because it may be waiting for the synchronous standby (W40).
///
/// The call waits up to 5 seconds for the process to exit. It fails only if `connection` itself is unusable, and logs
/// other errors.
pub(crate) async fn end(connection: &mut impl Driver, session: &Session) -> Result<(), Error> {
    if !session.has_written() {
        return Ok(());
    }
    let call = Call::new(
        // Reset the role first: the role that has logged in may terminate its own sessions, but one chosen with SET
        // ROLE may not.
        "SELECT pg_catalog.set_config('role', 'none', true) || pg_catalog.pg_terminate_backend(l.pid, 5000)::text
         FROM pg_catalog.pg_locks AS l
         WHERE l.pid = $1::integer AND l.transactionid = $2::xid8::xid AND l.mode = 'ExclusiveLock'
           AND (NOT $3::boolean OR (SELECT a.state FROM pg_catalog.pg_stat_get_activity(l.pid) AS a) ^@ 'idle')",
        [number(Some(session.pid.into())), session.transaction(), text(session.is_committing.to_string())],
        |_| Ok(()),
    );
    match within(DEADLINE, call.autocommit(connection)).await {
        Err(error) if !error.needs_new_connection() => {
            warn!(
                sqlstate = error.sqlstate(),
                "an abandoned session could not be ended"
            );
            Ok(())
        }
        result => result,
    }
}

pub(crate) fn end_own<'a>() -> Call<'a, ()> {
    let sql = "SELECT pg_catalog.set_config('role', 'none', true),
        pg_catalog.pg_terminate_backend(pg_catalog.pg_backend_pid())";
    Call::new(sql, [], |_| Ok(()))
}

/// Returns a call whose result is a text of `SET LOCAL` statements. Running them later restores the current values of
/// the three timeouts that a [`Setting`] can change.
pub(crate) fn timeouts<'a>() -> Call<'a, String> {
    let sql = "SELECT pg_catalog.to_json(pg_catalog.string_agg(
            pg_catalog.format('SET LOCAL %s = %L', name, pg_catalog.current_setting(name)), '; '))::text
        FROM pg_catalog.unnest(ARRAY['lock_timeout', 'statement_timeout', 'idle_in_transaction_session_timeout']) AS name";
    Call::new(sql, [], read_json)
}

/// A setting for the rest of a transaction.
#[derive(Clone, Copy)]
pub(crate) enum Setting {
    /// A `lock_timeout` that lasts until [`RESTORE_LOCK_TIMEOUT`].
    LockTimeout(Duration),
    /// A `lock_timeout` for one call. Like the next two, it keeps the session's own limit if that is shorter.
    CallLockTimeout(Duration),
    IdleTimeout(Duration),
    StatementTimeout(Duration),
    /// The COMMIT does not wait for a standby.
    LocalCommit,
}

/// An expression that restores the `lock_timeout` which a [`Setting`] has saved. `SET lock_timeout TO DEFAULT` would
/// instead lose a value that the pool has set for the session.
pub(crate) const RESTORE_LOCK_TIMEOUT: &str = "pg_catalog.set_config('lock_timeout', pg_catalog.current_setting('inbox_handler.lock_timeout'), true)";

impl Setting {
    /// Returns a `lock_timeout` with which the server ends a call's wait for a lock shortly before the client's
    /// deadline (W28). At the deadline, the client can only close the connection, and its session would go on waiting
    /// in the server.
    pub(crate) fn call_lock_timeout(lease: Duration) -> Self {
        Self::CallLockTimeout(lease.saturating_add(DEADLINE / 2))
    }

    pub(super) fn ends_with_call(&self) -> bool {
        matches!(self, Self::CallLockTimeout(_))
    }

    /// Returns the expressions that apply these settings, separated by commas.
    pub(super) fn list(settings: &[Self]) -> String {
        Vec::from_iter(settings.iter().map(|it| it.sql())).join(", ")
    }

    fn sql(self) -> String {
        const SAVE: &str = "pg_catalog.set_config('inbox_handler.lock_timeout', pg_catalog.current_setting('lock_timeout'), true)";
        match self {
            Self::LockTimeout(limit) => {
                let limit = limit.as_millis();
                format!("{SAVE}, pg_catalog.set_config('lock_timeout', '{limit}', true)")
            }
            Self::CallLockTimeout(limit) => format!("{SAVE}, {}", shorten("lock_timeout", limit)),
            Self::IdleTimeout(limit) => shorten("idle_in_transaction_session_timeout", limit),
            Self::StatementTimeout(limit) => shorten("statement_timeout", limit),
            Self::LocalCommit => {
                "pg_catalog.set_config('synchronous_commit', 'local', true)".to_owned()
            }
        }
    }
}

/// Returns an expression that sets a timeout, unless the session has a shorter one. A timeout of 0 means none.
fn shorten(name: &str, limit: Duration) -> String {
    let limit = i32::try_from(limit.as_millis()).unwrap_or(i32::MAX).max(1);
    format!(
        "CASE WHEN NULLIF(pg_catalog.current_setting('{name}'), '0')::interval <= '{limit} ms' THEN 'kept'
             ELSE pg_catalog.set_config('{name}', '{limit}', true) END"
    )
}

// With tokio-postgres, the server plans a statement at each call, so these methods add as few subqueries as they can.
impl<T> Call<'_, T> {
    /// Applies settings without a round trip.
    pub(crate) fn with_settings(self, settings: &[Setting]) -> Self {
        self.preceded_by(settings).followed_by(settings)
    }

    /// Makes the statement apply the settings before it runs the call. The WHERE clause or the lateral reference forces
    /// the server to evaluate them in that order.
    fn preceded_by(self, settings: &[Setting]) -> Self {
        if settings.is_empty() {
            return self;
        }
        let settings = Setting::list(settings);
        let call = &self.sql;
        let sql = if self.is_scalar {
            format!("{call} WHERE pg_catalog.concat({settings}) <> ''")
        } else {
            format!(
                "SELECT q.* FROM (SELECT ARRAY[{settings}] OFFSET 0) AS s (v),
                 LATERAL (SELECT * FROM ({call}) AS q WHERE s.v IS NOT NULL OFFSET 0) AS q"
            )
        };
        self.wrapped_in(sql)
    }

    /// Makes the statement undo a `CallLockTimeout` after the call, if `settings` has one.
    fn followed_by(self, settings: &[Setting]) -> Self {
        if !settings.iter().any(Setting::ends_with_call) {
            return self;
        }
        let call = &self.sql;
        let sql =
            format!("SELECT q.* FROM ({call} OFFSET 0) AS q WHERE {RESTORE_LOCK_TIMEOUT} <> ''");
        self.wrapped_in(sql)
    }

    fn wrapped_in(mut self, sql: String) -> Self {
        (self.sql, self.is_scalar) = (sql.into(), false);
        self
    }
}
