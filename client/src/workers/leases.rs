//! Leases stored messages, and gives back those that this process does not finish (W26, W30). If their
//! leases expired, that would look like a crash, and each would become a suspect.

use std::{
    collections::{HashSet, VecDeque},
    mem,
    sync::Mutex,
    time::Duration,
};

use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{
    gate::{self, Closed, SuspectSlot},
    trickle::Flow,
};
use crate::{
    deadline::{DEADLINE, within},
    driver::{Driver, Nesting},
    error::{Conflicts, Error},
    inbox::{
        call::{Call, Recorded},
        delivery::Delivery,
        protocol::{Polled, Scope, poll_in, postpone_of},
        session::{self, Session, Setting},
    },
    lock::lock,
    message::{Message, RecordNumber},
    processing::{
        job::{Alone, Job},
        policy::Policy,
        shared::Shared,
    },
};

/// If giving a message back has to wait longer than this, another process is running it.
const LOCK_TIMEOUT: Duration = Duration::from_millis(250);

/// Limits `Leases::interrupted`, from which nothing removes the messages that another process has finished.
const MOST_INTERRUPTED: usize = 20_000;

/// The messages of a poll, or one worker's part of them.
#[derive(Default)]
pub(crate) struct Share {
    pub(crate) jobs: Vec<Job<'static>>,
    /// If the only message is a suspect, this keeps the gate closed.
    pub(crate) suspect: Option<Closed>,
    pub(super) flow: Flow,
}

#[derive(Debug, Clone)]
enum Abandoned {
    /// The session of a closed connection, whose open transaction may still lock the runs that follow in the queue.
    Session(Session),
    /// The leased messages of one context, without their content.
    Run(Vec<Message<'static>>),
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// Whether a poll commits without a round trip of its own, and so also if its answer is lost.
    polls_in_one_statement: bool,
    /// What must be given back. The queue stays short, because nothing is polled until it is empty.
    abandoned: Mutex<VecDeque<Abandoned>>,
    /// Only the holder of this mutex removes entries of `abandoned`, each after it is given back.
    giving_back: tokio::sync::Mutex<()>,
    /// The messages whose last handler has lost its connection, without a recorded failure.
    interrupted: Mutex<HashSet<Option<RecordNumber>>>,
}

/// The messages of a poll whose COMMIT has no answer. They are abandoned also if the shutdown drops that COMMIT.
struct Unconfirmed<'l>(&'l Leases, Vec<Polled>);

impl Drop for Unconfirmed<'_> {
    fn drop(&mut self) {
        self.0
            .abandon(&Vec::from_iter(self.1.drain(..).map(Job::polled)));
    }
}

pub(crate) fn poll_call<'a>(
    policy: &'a Policy,
    count: usize,
    scope: Scope<'a>,
) -> Call<'a, Vec<Polled>> {
    policy.qualify(poll_in(
        scope,
        &policy.name,
        count,
        policy.lease,
        policy.retries,
    ))
}

impl Leases {
    pub(crate) fn with_polls_in_one_statement() -> Self {
        Self {
            polls_in_one_statement: true,
            ..Self::default()
        }
    }

    /// Returns due messages, or one suspect. It waits while the process has another suspect, or until the stop.
    pub(crate) async fn poll<D: Driver>(
        &self,
        policy: &Policy,
        shared: &Shared,
        connection: &mut D,
        count: usize,
        scope: Scope<'_>,
        stop: &CancellationToken,
    ) -> Result<Share, Error> {
        // Whoever polls for certain contexts is the broker's reader, and must not be held up.
        let may_wait = !matches!(scope, Scope::Contexts(_));
        let enter = || async {
            if may_wait {
                Some(gate::enter().await)
            } else {
                None
            }
        };
        while let Some(in_flight) = stop.run_until_cancelled(enter()).await {
            let polled = self.lease(policy, shared, connection, count, scope).await?;
            let has_suspect = polled.iter().any(|it| it.is_alone);
            let jobs: Vec<_> = polled.into_iter().map(|it| self.job_of(it)).collect();
            if !has_suspect {
                return Ok(Share {
                    jobs,
                    ..Share::default()
                });
            }
            if let Some(slot) = SuspectSlot::try_new() {
                drop(in_flight);
                if let Some(Some(closed)) = stop.run_until_cancelled(slot.close(policy.lease)).await
                {
                    return Ok(Share {
                        jobs,
                        suspect: Some(closed),
                        ..Share::default()
                    });
                }
            }
            self.abandon(&jobs);
            self.give_back(policy, connection).await?;
            if !may_wait {
                break;
            }
        }
        Ok(Share::default())
    }

    /// Polls at once, even while the process runs a suspect.
    pub(crate) async fn lease<D: Driver>(
        &self,
        policy: &Policy,
        shared: &Shared,
        connection: &mut D,
        count: usize,
        scope: Scope<'_>,
    ) -> Result<Vec<Polled>, Error> {
        let mut conflicts = Conflicts::new();
        loop {
            let call = poll_call(policy, count, scope).with_settings(&[Setting::LocalCommit]);
            let result = if self.polls_in_one_statement {
                shared
                    .polls
                    .within(policy.lease, call.autocommit(connection))
                    .await
            } else {
                let mut transaction = connection.begin(None, policy.nesting).await?;
                let running = call.run(D::handle(&mut transaction));
                match shared.polls.within(policy.lease, running).await {
                    Ok(polled) => self.commit::<D>(transaction, policy.nesting, polled).await,
                    failure => failure,
                }
            };
            match result {
                Err(error) if conflicts.may_retry(&error).await => {}
                result => return result,
            }
        }
    }

    /// If nobody knows whether the leases are committed, they are given back.
    async fn commit<D: Driver>(
        &self,
        transaction: D::Transaction<'_>,
        nesting: Nesting,
        polled: Vec<Polled>,
    ) -> Result<Vec<Polled>, Error> {
        let mut unconfirmed = Unconfirmed(self, polled);
        match within(DEADLINE, D::commit(transaction, nesting)).await {
            Err(error) if error.needs_new_connection() => Err(error),
            result => {
                let polled = mem::take(&mut unconfirmed.1);
                result.map(|()| polled)
            }
        }
    }

    fn job_of(&self, polled: Polled) -> Job<'static> {
        let mut job = Job::polled(polled);
        if lock(&self.interrupted).contains(&job.message.record) {
            job.runs_alone = Some(Alone::Suspect);
        }
        job
    }

    pub(crate) fn after_outcome(&self, job: &Job<'_>) {
        lock(&self.interrupted).remove(&job.message.record);
    }

    /// The inbox could not be told of the first of these messages. Its run is left to its lease if that was
    /// neither an outage nor a lock, or if its handler has lost the connection twice in a row, and so may be crashing
    /// the server.
    pub(crate) fn after_error(&self, jobs: &[Job<'_>], error: &Error) {
        let mut runs = jobs.chunk_by(Job::is_in_run_of);
        let Some(run) = runs.next() else {
            return;
        };
        let mut interrupted = lock(&self.interrupted);
        if interrupted.len() >= MOST_INTERRUPTED {
            interrupted.clear();
        }
        let is_repeated = run[0].has_lost_connection && !interrupted.insert(run[0].message.record);
        if (error.is_outage() || error.is_lock_failure()) && !is_repeated {
            self.abandon(run);
        }
        runs.for_each(|it| self.abandon(it));
    }

    /// Notes messages for [`give_back`](Self::give_back).
    pub(crate) fn abandon(&self, jobs: &[Job<'_>]) {
        let without_content = |job: &Job<'_>| Message {
            context: job.delivery().context.map(|it| it.into_owned().into()),
            position: job.message.position,
            ..Message::new(
                job.message.message_type.to_string(),
                job.message.id.to_string(),
                &[],
            )
        };
        let runs = jobs.chunk_by(Job::is_in_run_of);
        lock(&self.abandoned)
            .extend(runs.map(|it| Abandoned::Run(it.iter().map(without_content).collect())));
    }

    pub(crate) fn abandon_session(&self, session: Session) {
        if session.has_written() {
            lock(&self.abandoned).push_back(Abandoned::Session(session));
        }
    }

    pub(crate) fn has_abandoned(&self) -> bool {
        !lock(&self.abandoned).is_empty()
    }

    /// Gives back what was abandoned. It fails at an outage, and keeps the rest for the next call.
    pub(crate) async fn give_back<D: Driver>(
        &self,
        policy: &Policy,
        connection: &mut D,
    ) -> Result<(), Error> {
        let _giving_back = self.giving_back.lock().await;
        let first = || lock(&self.abandoned).front().cloned();
        while let Some(abandoned) = first() {
            match abandoned {
                Abandoned::Session(session) => session::end(connection, &session).await?,
                Abandoned::Run(run) => give_back_run(policy, connection, &run).await?,
            }
            lock(&self.abandoned).pop_front();
        }
        Ok(())
    }
}

/// Giving back the first message that is still stored ends the leases of the whole run. One that the inbox
/// ignores has been processed, perhaps by a COMMIT whose answer was lost.
async fn give_back_run<D: Driver>(
    policy: &Policy,
    connection: &mut D,
    run: &[Message<'_>],
) -> Result<(), Error> {
    let (mut conflicts, mut rest) = (Conflicts::new(), run);
    while let Some(message) = rest.first() {
        // This connection may lead to another inbox, which must not store the message.
        let delivery = Delivery {
            is_stored: true,
            ..Delivery::new(message)
        };
        let call = policy.qualify(postpone_of(&policy.name, &delivery, Duration::ZERO));
        let call =
            call.with_settings(&[Setting::LocalCommit, Setting::CallLockTimeout(LOCK_TIMEOUT)]);
        match within(DEADLINE, call.autocommit(connection)).await {
            Ok(Recorded::Ignored) => rest = &rest[1..],
            Ok(_) => break,
            Err(error) if error.is_outage() => return Err(error),
            Err(error) if conflicts.may_retry(&error).await => {}
            Err(error) => {
                let (consumer, id, sqlstate) = (&*policy.name, &*message.id, error.sqlstate());
                warn!(consumer, id, sqlstate, "a message is left to its lease");
                break;
            }
        }
    }
    Ok(())
}
