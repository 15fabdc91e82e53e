//! Processes the contexts of one `process_batch` side by side (W42). Each transaction needs a *permit*, which is the
//! right to hold one of the pool's connections: see `processing/permits.rs`.
//!
//! A *group* is the messages that must run one after the other. A *share* is the groups that a task takes at once.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::runner::Runner;
use crate::{
    inbox::{
        driver::{Driver, Isolation},
        error::Error,
    },
    processing::{
        batch_size::SMALLEST_BATCH,
        bulk::MESSAGES_PER_TASK,
        connection::{Connected, Slot},
        job::Job,
        outcome::Outcome,
        permits::{Caller, PermitInUse, Permits},
        pool::Pool,
        telemetry::in_current_trace,
    },
};

/// Messages, each with its index in the argument of `process_batch`.
type Group = Vec<(usize, Job<'static>)>;

/// What the tasks of one `process_batch` have in common.
struct Call<P: Pool> {
    runner: Runner<P>,
    caller: Caller,
    /// The groups that no task has taken yet.
    groups: Mutex<VecDeque<Group>>,
    /// The unfinished messages of shares whose tasks have lost their permits to other callers. Tasks take these before
    /// `groups`. They are not merged with other groups, because that would mix up the parts into which a bulk handler's
    /// failed list has been split.
    rests: Mutex<VecDeque<Group>>,
    messages_per_task: usize,
    outcomes: Mutex<BTreeMap<usize, Outcome>>,
    stop: CancellationToken,
}

/// Why a task has ended early.
pub(super) enum Interruption {
    /// The task had no share yet, so the other tasks can do all the work.
    NoConnection(Error),
    Failed(Error),
}

/// Processes the jobs in up to `concurrency` tasks, and returns the outcomes in the order of the jobs. Dropping the
/// future aborts the tasks.
pub(crate) async fn process<P: Pool>(
    runner: &Runner<P>,
    jobs: Vec<Job<'_>>,
) -> Result<Vec<Outcome>, Error> {
    let messages = jobs.len();
    let groups = match runner.policy.isolation {
        // At this level, even the `inbox_take` calls of unrelated contexts conflict, so all messages form one group.
        Some(Isolation::Serializable) => {
            vec![jobs.into_iter().map(Job::into_owned).enumerate().collect()]
        }
        _ => group(jobs),
    };
    let mut most_tasks = most_tasks(runner);
    if runner.policy.is_bulk {
        most_tasks = (messages / MESSAGES_PER_TASK).clamp(1, most_tasks);
    }
    let task_count = most_tasks.min(groups.len());
    let call = Arc::new(Call {
        runner: runner.clone(),
        caller: Caller::with_tasks(&runner.shared.permits, &runner.policy),
        groups: Mutex::new(groups.into()),
        messages_per_task: messages.div_ceil(most_tasks),
        rests: Mutex::default(),
        outcomes: Mutex::default(),
        stop: CancellationToken::new(),
    });
    let mut tasks: JoinSet<_> = (0..task_count)
        .map(|_| {
            in_current_trace(
                runner
                    .shared
                    .permits
                    .mark_holder(Arc::clone(&call).run_task()),
            )
        })
        .collect();

    let (mut failure, mut refusal) = (None, None);
    while call.outcomes.lock().len() < messages {
        match tasks.join_next().await {
            Some(Ok(Ok(()))) => {}
            Some(Ok(Err(Interruption::NoConnection(error)))) => refusal = Some(error),
            Some(Ok(Err(Interruption::Failed(error)))) => _ = failure.get_or_insert(error),
            Some(Err(panic)) => _ = failure.get_or_insert(Error::database(panic)),
            None => {
                let unfinished = || Error::database("the tasks have left messages unfinished");
                return Err(failure.or(refusal).unwrap_or_else(unfinished));
            }
        }
    }
    // All messages are finished, but some tasks may still be opening a connection. Let them go on: if they were
    // aborted, the pool would never grow as long as each call is over before a login is.
    tasks.detach_all();
    Ok(call.outcomes.lock().values().copied().collect())
}

/// Processes the jobs in the caller's task, with a permit for each transaction.
pub(crate) async fn process_serially<P: Pool>(
    runner: &Runner<P>,
    jobs: &mut [Job<'_>],
) -> Result<Vec<Outcome>, Error> {
    let connect = || runner.connect();
    let caller = Caller::new(&runner.shared.permits, &runner.policy);
    let (mut processor, mut outcomes) = (runner.processor(&connect), Vec::new());
    while outcomes.len() < jobs.len() {
        let mut permit = Some(acquire_permit(&caller, &mut processor.slot).await?);
        let processing = processor.process_all(
            &mut jobs[outcomes.len()..],
            renew_permit(&caller, &mut permit),
        );
        let result = processing.await;
        if let Some(permit) = &permit {
            permit.note(result.as_ref().err());
        }
        outcomes.extend(result?);
    }
    Ok(outcomes)
}

pub(super) fn most_tasks<P: Pool>(runner: &Runner<P>) -> usize {
    Permits::count(runner.pool.capacity()).min(runner.policy.concurrency)
}

/// Returns how many messages a task should take at once: enough to fill a batch or a bulk handler's list, but at most
/// `messages_per_task`, so that other tasks are not left idle.
pub(super) fn share_size<P: Pool>(runner: &Runner<P>, messages_per_task: usize) -> usize {
    if runner.policy.is_bulk {
        let length = runner.shared.list_length.get(runner.policy.batch_size);
        return length.min(messages_per_task);
    }
    match runner.size.get().min(messages_per_task) {
        ..SMALLEST_BATCH => 1,
        size => size,
    }
}

/// Gets a permit, and then a connection if the slot has none.
pub(super) async fn connect_with_permit<'t, 'r, D: Driver, G: Future<Output = Connected<'r, D>>>(
    caller: &'t Caller,
    slot: &mut Slot<'r, D, G>,
) -> Result<PermitInUse<'t>, Error> {
    let permit = acquire_permit(caller, slot).await?;
    slot.fill().await.inspect_err(|it| permit.note(Some(it)))?;
    Ok(permit)
}

/// Gets a permit. If it has to wait for one, it first returns the slot's connection to the pool, because the holders of
/// the permits need it.
async fn acquire_permit<'t, D, G>(
    caller: &'t Caller,
    slot: &mut Slot<'_, D, G>,
) -> Result<PermitInUse<'t>, Error> {
    if let Some(permit) = caller.try_acquire() {
        return Ok(permit);
    }
    slot.release();
    caller.acquire().await
}

/// Returns a function for `Processor::process_all`, which calls it before each transaction. A permit lasts for one
/// transaction, so from its second call on, the function releases the permit and tries to get a new one. It returns
/// `true` if it has got none, because somebody else was waiting.
fn renew_permit<'t>(
    caller: &'t Caller,
    permit: &mut Option<PermitInUse<'t>>,
) -> impl FnMut(&[Outcome]) -> bool {
    let mut finished = None;
    move |outcomes| {
        if let Some(before) = finished.replace(outcomes.len()) {
            // Report a success only if there are new outcomes. A batch or a list that meets an outage returns no error,
            // but no outcomes either.
            if let Some(permit) = permit.take().filter(|_| outcomes.len() > before) {
                permit.note(None);
            }
            *permit = caller.try_acquire();
        }
        permit.is_none()
    }
}

impl<P: Pool> Call<P> {
    async fn run_task(self: Arc<Self>) -> Result<(), Interruption> {
        let (pool, caller, stop) = (&self.runner.pool, &self.caller, &self.stop);
        let connect = || self.runner.connect();
        let mut processor = self.runner.processor(&connect);
        while self.has_work() {
            // Connect before taking a share. If the pool then refuses or times out, this task holds no message, and the
            // other tasks can do its work.
            let connecting = connect_with_permit(caller, &mut processor.slot);
            let mut permit = match self.stop.run_until_cancelled(connecting).await {
                Some(result) => Some(result.map_err(Interruption::NoConnection)?),
                None => break,
            };
            let stop_at_error = self.stop.clone().drop_guard();
            let (places, mut jobs): (Vec<_>, Vec<_>) = self.next_share().into_iter().unzip();
            let mut has_lost_permit = renew_permit(caller, &mut permit);
            let result = processor
                .process_all(&mut jobs, move |outcomes| {
                    has_lost_permit(outcomes) || stop.is_cancelled()
                })
                .await;
            if let Some(permit) = &permit {
                permit.note(result.as_ref().err());
            }
            let outcomes = result.map_err(Interruption::Failed)?;
            let finished = outcomes.len();
            self.outcomes
                .lock()
                .extend(places.iter().copied().zip(outcomes));
            if finished < jobs.len() {
                self.rests
                    .lock()
                    .push_back(places.into_iter().zip(jobs).skip(finished).collect());
            }
            stop_at_error.disarm();
            // If the pool has no idle connection, somebody may be waiting for this one. Otherwise keep it, because sqlx
            // pings a connection both when it is returned and when it is taken.
            if !pool.has_idle() {
                processor.slot.release();
            }
        }
        Ok(())
    }

    fn has_work(&self) -> bool {
        let has_rests = !self.rests.lock().is_empty();
        !self.stop.is_cancelled() && (has_rests || !self.groups.lock().is_empty())
    }

    /// Takes an entry of `rests` if there is one. Otherwise takes whole groups until they fill a share.
    fn next_share(&self) -> Group {
        if let Some(rest) = self.rests.lock().pop_front() {
            return rest;
        }
        let wanted = share_size(&self.runner, self.messages_per_task);
        let (mut groups, mut share) = (self.groups.lock(), Group::new());
        while share.len() < wanted
            && let Some(group) = groups.pop_front()
        {
            share.extend(group);
        }
        share.sort_by_key(|&(place, _)| place);
        share
    }
}

/// Groups the messages that have a context or an id in common. Equal ids form a group even in different contexts,
/// because a race would otherwise decide which message is the duplicate. The longest group comes first, because it
/// determines how long the call takes.
fn group(jobs: Vec<Job<'_>>) -> Vec<Group> {
    // A disjoint-set forest of the jobs' indexes, in which the root of a group is its first message.
    let mut parents = Vec::from_iter(0..jobs.len());
    let (mut ids, mut contexts) = (HashMap::new(), HashMap::new());
    for (place, job) in jobs.iter().enumerate() {
        let by_id = job.id().map_or(place, |it| *ids.entry(it).or_insert(place));
        let by_context = job
            .context()
            .map_or(place, |it| *contexts.entry(it).or_insert(place));
        let roots = [by_id, by_context].map(|it| root(&parents, it));
        for member in [roots[0], roots[1], place] {
            parents[member] = roots[0].min(roots[1]);
        }
    }
    let mut groups = BTreeMap::<usize, Group>::new();
    for (place, job) in jobs.into_iter().enumerate() {
        let group = groups.entry(root(&parents, place)).or_default();
        group.push((place, job.into_owned()));
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|it| Reverse(it.len()));
    groups
}

fn root(parents: &[usize], mut place: usize) -> usize {
    while parents[place] != place {
        place = parents[place];
    }
    place
}
