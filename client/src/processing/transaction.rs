//! The transactions of a consumer, with their deadlines (W28) and their local settings (W36).

use std::{mem, time::Duration};

use tokio::time::error::Elapsed;

use super::policy::{CommitDeadline, Policy};
use crate::{
    deadline::{DEADLINE, within},
    driver::{CHECK_TRANSACTION, Driver},
    error::{Conflicts, Error, HandlerError, with_causes},
    inbox::{
        call::Call,
        delivery::Delivery,
        protocol::take_all,
        session::{self, Session, Setting},
    },
    verdict::Verdict,
};

/// How long a batch waits for a lock. Batches that update the same rows deadlock, and the server only
/// notices that after a second.
pub(crate) const BATCH_LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// The transaction in which messages are taken and handled. It rolls back when it is dropped.
pub(crate) struct Transaction<'c, D: Driver> {
    pub(crate) inner: D::Transaction<'c>,
    /// The take returns it.
    pub(crate) session: Session,
    /// How long the take and the COMMIT may last.
    pub(crate) patience: Option<Duration>,
    /// The take applies them, which saves a round trip.
    settings: Vec<Setting>,
    has_lock_timeout: bool,
    /// The last statement before COMMIT. It fails unless the transaction is intact.
    check: String,
    handler_timeout: Option<Duration>,
    commits: CommitDeadline,
}

impl<'c, D: Driver> Transaction<'c, D> {
    pub(crate) async fn begin(policy: &Policy, connection: &'c mut D) -> Result<Self, Error> {
        Ok(Self {
            inner: connection.begin(policy.isolation).await?,
            session: Session::default(),
            patience: None,
            settings: Vec::new(),
            has_lock_timeout: false,
            check: CHECK_TRANSACTION.to_owned(),
            handler_timeout: None,
            commits: policy.commits.clone(),
        })
    }

    /// Begins one in which the client calls the handler.
    pub(crate) async fn begin_for_handler(
        policy: &Policy,
        connection: &'c mut D,
        mut settings: Vec<Setting>,
    ) -> Result<Self, Error> {
        // A statement goes on when its future is dropped, and the connection waits for it.
        settings.extend(policy.timeout.map(Setting::StatementTimeout));
        Ok(Self {
            has_lock_timeout: settings
                .iter()
                .any(|it| matches!(it, Setting::LockTimeout(_))),
            settings,
            handler_timeout: policy.timeout,
            ..Self::begin(policy, connection).await?
        })
    }

    pub(crate) fn handle(&mut self) -> D::Handle<'_> {
        D::handle(&mut self.inner)
    }

    /// Runs a call that takes messages.
    pub(crate) async fn run<'t, T>(&'t mut self, call: Call<'t, T>) -> Result<T, Error> {
        let call = call.with_settings(&mem::take(&mut self.settings));
        let running = session::run_and_note(call, D::handle(&mut self.inner), &mut self.session);
        within(self.patience, running).await
    }

    /// Returns for each message whether its handler must run now.
    pub(crate) async fn take(
        &mut self,
        policy: &Policy,
        batch: &[&Delivery<'_, '_>],
    ) -> Result<Vec<bool>, Error> {
        let (taken, taker) = self
            .run(policy.qualify(take_all(&policy.name, batch)))
            .await?;
        if taken.contains(&true) {
            self.check = taker.done(policy.schema.as_deref());
        }
        Ok(taken)
    }

    /// Fails if a handler has aborted or ended the transaction.
    pub(crate) async fn check(&mut self) -> Result<(), Error> {
        let check = session::check(&self.session).run(D::handle(&mut self.inner));
        within(DEADLINE, check).await
    }

    /// `is_last_use` says that the connection goes back to its pool right afterwards.
    pub(crate) async fn commit(mut self, is_last_use: bool) -> Result<(), Error> {
        if self.has_lock_timeout {
            // A deferred trigger could swallow the error, as a handler can.
            self.check = format!("{}; {}", self.check, session::RESTORE_LOCK_TIMEOUT);
        }
        let commit = D::commit(self.inner, self.check, is_last_use);
        self.commits.within(self.patience, commit).await
    }

    /// Commits without a handler, so there are no deferred triggers to wait for.
    pub(crate) async fn commit_unhandled(mut self, is_last_use: bool) -> Result<(), Error> {
        self.patience = Some(DEADLINE);
        self.commit(is_last_use).await
    }

    /// Commits after the handlers. If the server refuses, as at a deferred constraint, they have failed.
    pub(crate) async fn commit_handled(self, is_last_use: bool) -> Result<(), Error> {
        self.commit(is_last_use).await.map_err(|error| {
            // The check has found no take, or no transaction.
            let has_ended = matches!(error.sqlstate(), Some("2D000" | "25P01"));
            let loss = error
                .needs_new_connection()
                .then(|| Error::database("the connection is lost"));
            match error {
                Error::Database(source) if has_ended => Ended::after(&source),
                Error::Database(source) => failed(source, loss),
                error => error,
            }
        })
    }

    /// Rolls back after a handler's failure, and returns that failure.
    pub(crate) async fn roll_back(self, failure: HandlerError) -> Error {
        // The last statement of a handler that was dropped at its timeout may run for as long again.
        let rest = self.handler_timeout.filter(|_| failure.is::<Elapsed>());
        let limit = DEADLINE.saturating_add(rest.unwrap_or_default());
        match within(limit, D::roll_back(self.inner, self.session.assertion())).await {
            Err(error) if error.sqlstate() == Some(session::ASSERTION_FAILED) => {
                Ended::after(&failure)
            }
            result => failed(failure, result.err().filter(Error::needs_new_connection)),
        }
    }
}

/// `loss` is the error that has shown that this connection cannot record the failure.
fn failed(source: HandlerError, loss: Option<Error>) -> Error {
    Error::Handler {
        source,
        is_stored: false,
        record_error: loss.map(Box::new),
    }
}

/// The handler has ended the transaction, by a ROLLBACK or by dropping sqlx's `begin()` halfway. Neither
/// driver can refuse its later statements, which the server then commits one by one. Each further
/// attempt would repeat those, so the failure is permanent.
///
/// It has only the text of the handler's error, whose SQLSTATE could make somebody try again.
#[derive(Debug, thiserror::Error)]
#[error(
    "the handler has ended its transaction, and what it wrote afterwards may have been committed"
)]
pub(crate) struct Ended(#[source] Verdict);

impl Ended {
    fn after(failure: &HandlerError) -> Error {
        Error::handler(Self(Verdict::Permanent(with_causes(failure).into())).into())
    }

    pub(crate) fn is(error: &Error) -> bool {
        matches!(error, Error::Handler { source, .. } if source.is::<Self>())
    }
}

/// Runs a call that stores a message in a transaction of its own, and again after a conflict.
pub(crate) async fn store<'a, T>(
    policy: &'a Policy,
    connection: &mut impl Driver,
    call: Call<'a, T>,
    patience: Option<Duration>,
) -> Result<T, Error> {
    let (call, mut conflicts) = (policy.qualify(call), Conflicts::new());
    loop {
        within(DEADLINE, connection.ping()).await?;
        match policy
            .commits
            .within(patience, call.autocommit(connection))
            .await
        {
            Err(error) if conflicts.may_retry(&error).await => {}
            result => return result,
        }
    }
}
