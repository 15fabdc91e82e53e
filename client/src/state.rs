//! What all parts of a consumer know about it.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use crate::{
    deadline::DEADLINE,
    debts::Debts,
    delivery::Delivery,
    error::{Error, HandlerError},
    failure::Failure,
    inbox::call::{Call, Retries},
    lost::Losses,
    outcome::{Outcome, Status},
    pulse::Pulses,
    running::Running,
    session::Session,
};

/// Decides which SQL functions get the messages of the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `inbox_take`
    Protocol,
    /// `inbox_claim`
    Plain,
    /// `inbox_receive`, or `inbox_claim` without a context
    Sequence,
}

/// The settings of a [`Consumer`](crate::Consumer), and what its clones share.
#[derive(Debug, Clone)]
pub(crate) struct State {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// Message types that are known to belong to the sequence.
    pub(crate) types: Arc<Mutex<BTreeSet<String>>>,
    /// Whether a batch is sorted by context, so that handlers lock their own rows in one order.
    pub(crate) sorts_batches: bool,
    /// Whether a handler's conflict with another transaction uses an attempt.
    pub(crate) counts_conflicts: bool,
    pub(crate) schema: Option<String>,
    pub(crate) give_up_after: u32,
    pub(crate) retry_after: Duration,
    pub(crate) timeout: Option<Duration>,
    pub(crate) lease: Duration,
    pub(crate) poll_interval: Duration,
    pub(crate) drain_limit: usize,
    pub(crate) stop: CancellationToken,
    pub(crate) shutdown_timeout: Option<Duration>,
    pub(crate) batch_size: usize,
    pub(crate) pulses: Arc<Pulses>,
    /// Those of sweeps. Each call of `work` has its own.
    pub(crate) debts: Arc<Debts>,
    /// When a batch has last failed to get a lock although it was patient.
    pub(crate) waited_in_vain: Arc<Mutex<Option<Instant>>>,
    pub(crate) running: Arc<Running>,
    pub(crate) losses: Arc<Losses>,
}

impl State {
    pub(crate) fn new(name: String) -> Self {
        Self {
            name,
            kind: Kind::Protocol,
            types: Arc::default(),
            sorts_batches: false,
            counts_conflicts: false,
            schema: None,
            give_up_after: 10,
            retry_after: Duration::from_secs(10),
            timeout: None,
            lease: Duration::from_secs(30),
            poll_interval: Duration::from_secs(1),
            drain_limit: usize::MAX,
            stop: CancellationToken::new(),
            shutdown_timeout: None,
            batch_size: 1,
            pulses: Arc::default(),
            debts: Arc::default(),
            waited_in_vain: Arc::default(),
            running: Arc::default(),
            losses: Arc::default(),
        }
    }

    pub(crate) fn qualify<'a, T>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        call.in_schema(self.schema.as_deref())
    }

    pub(crate) fn retries(&self) -> Retries {
        Retries {
            max_attempts: self.give_up_after,
            backoff: self.retry_after,
        }
    }

    pub(crate) fn retries_for(&self, failure: &Failure) -> Retries {
        let mut retries = self.retries();
        if failure.is_permanent {
            retries.max_attempts = 1;
        }
        retries
    }

    /// Tells an invalid message from other errors. The consumer of `Consumer::new` leaves that to
    /// the inbox, so that no caller puts a message aside that the inbox could not store.
    pub(crate) fn classify(&self, error: Error) -> Error {
        let has_valid_name = (1..=512).contains(&self.name.len())
            && !self.name.contains('\0')
            && !self.name.starts_with('\u{1}');
        if self.kind != Kind::Protocol && has_valid_name && is_invalid(&error) {
            Error::InvalidMessage(error.into())
        } else {
            error
        }
    }

    /// Returns how long a statement may take that can wait for a handler (W28). A message from the
    /// broker may wait for its duplicate's handler however long that takes.
    pub(crate) fn limit_for(&self, delivery: &Delivery<'_, '_>) -> Option<Duration> {
        delivery
            .is_leased
            .then(|| self.lease.saturating_add(DEADLINE))
    }

    /// Remembers a message whose connection was lost. A leased one is given back instead.
    pub(crate) fn lose(
        &self,
        delivery: &Delivery<'_, '_>,
        session: &Session,
        failure: Option<HandlerError>,
    ) {
        if !delivery.is_leased {
            self.losses
                .add(delivery.key(&self.name), &session.inbox, failure);
        }
    }

    pub(crate) fn has_lost_any<'d>(
        &self,
        batch: impl IntoIterator<Item = &'d Delivery<'d, 'd>>,
    ) -> bool {
        let from_broker = batch.into_iter().filter(|it| !it.is_leased);
        self.losses
            .has_any(from_broker.map(|it| it.key(&self.name)))
    }

    /// Logs the result for a message, and the SQLSTATE of the error that has led to it. Does not log
    /// error texts, because they may quote the payload.
    pub(crate) fn log(
        &self,
        delivery: &Delivery<'_, '_>,
        result: Result<&Outcome, &Error>,
        sqlstate: Option<&str>,
    ) {
        let (consumer, message_type, id) =
            (&*self.name, &*delivery.message.message_type, &*delivery.id);
        match result.map(|outcome| outcome.status) {
            Ok(status @ (Status::Rejected | Status::DeadLetter)) => {
                error!(consumer, message_type, id, ?status, sqlstate, "dead letter");
            }
            Ok(Status::Postponed) => info!(consumer, message_type, id, sqlstate, "postponed"),
            Ok(status) => debug!(consumer, message_type, id, ?status, "done"),
            Err(Error::Handler {
                record_error: Some(error),
                ..
            }) => {
                let sqlstate = error.sqlstate();
                error!(consumer, message_type, id, sqlstate, "failure not recorded");
            }
            Err(error) => {
                let (sqlstate, is_stored) = (error.sqlstate(), error.is_stored());
                warn!(consumer, message_type, id, sqlstate, is_stored, "failed");
            }
        }
    }
}

/// The id, type, context or position is too long, missing, not a text or not valid. A wrong setting
/// of the inbox raises other errors of class 22.
fn is_invalid(error: &Error) -> bool {
    matches!(
        error.sqlstate(),
        Some("22001" | "22004" | "22021" | "22023")
    )
}
