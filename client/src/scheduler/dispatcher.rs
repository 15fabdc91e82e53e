//! Runs the messages of a broker's loop while the loop reads on, so that a slow one holds back only its own key (K1).
//!
//! The loop adds its records to a [`Queue`]. The dispatcher starts a [`task`] for each *share* that is due, which is
//! one message, a batch or a list.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{self, Instant},
};
use tokio_util::sync::CancellationToken;

use super::{
    caution::{Caution, Running},
    concurrency::{most_tasks, share_size},
    queue::{Arrival, Key, Number, Queue, Size},
    runner::Runner,
};
use crate::{
    inbox::error::{Error, server_report},
    processing::{
        bulk::{DEFAULT_LIST, MESSAGES_PER_TASK},
        job::Job,
        policy::Policy,
        pool::Pool,
        telemetry::in_current_trace,
    },
};

mod task;

/// How often the dispatcher and the loop look for things that become due only with time, such as a retry.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// The wait before a broker's loop repeats messages.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// A bulk handler's short list does not start beside one that is younger than this. Many short lists would only fill
/// the CPUs, and would deadlock if they lock rows in no fixed order.
const LIST_INTERVAL: Duration = Duration::from_millis(20);

/// Messages that the inbox now has.
pub(crate) struct Finished<T> {
    pub(crate) tickets: Vec<T>,
    /// Whether the first of them is the last message that was added.
    pub(crate) is_newest: bool,
}

/// Each message comes with a *ticket* of the type `T`, which the dispatcher only hands back.
pub(crate) struct Dispatcher<P: Pool, T> {
    runner: Runner<P>,
    /// Tells the loop of finished messages. It is called while `state` is not locked.
    report: Box<dyn Fn(Finished<T>) + Send + Sync>,
    /// After this, no further transaction starts.
    halt: CancellationToken,
    /// Logs that messages will be repeated after this error.
    warn: fn(&Policy, &Error),
    state: Mutex<State<T>>,
    /// Wakes [`run`](Self::run).
    changed: Notify,
    /// Wakes [`wait_for_change`](Self::wait_for_change).
    may_have_room: Notify,
    /// Tasks wait for the workers one after the other. Each wait has a time limit, so waits that ran side by side could
    /// let the loop store faster than the workers drain.
    backpressure: tokio::sync::Mutex<()>,
}

struct State<T> {
    queue: Queue<Job<'static>, T>,
    caution: Caution,
    /// The running shares, each with the value of `takes` that it has got.
    running: BTreeMap<u64, Running>,
    /// How many shares were ever taken.
    takes: u64,
    tasks: usize,
    /// How many of them are on their way to a share that is due, so that no others start for it. This never exceeds the shares
    /// that are due: a task that is still logging in after its share is gone must not hold up the next one.
    coming: usize,
    /// Whether an error may concern all messages, and none has finished since.
    is_failing: bool,
    /// Whether a message has had a context, but no sequence. That has halted the dispatcher.
    lacks_sequence: bool,
    /// The last message that `retry_one` has brought back.
    probe: Option<Number>,
    retry_at: Instant,
    /// How many messages a bulk handler would finish in half its `timeout`, at its last speed.
    fitting: usize,
    taken_at: Instant,
    finished_at: Instant,
    next_warning_at: Instant,
}

impl<T> State<T> {
    /// Gives the messages that are set aside one try a second, in turn. In an outage, any other message goes first.
    fn retry_one(&mut self) {
        let now = Instant::now();
        if now >= self.retry_at
            && !(self.is_failing && self.queue.count_ready() > 0)
            && let Some(number) = self.queue.bring_back()
        {
            (self.probe, self.retry_at) = (Some(number), now + PAUSE);
        }
    }
}

impl<P: Pool, T: Send + 'static> Dispatcher<P, T> {
    pub(crate) fn new(
        runner: &Runner<P>,
        halt: &CancellationToken,
        warn: fn(&Policy, &Error),
        report: impl Fn(Finished<T>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self {
            runner: runner.clone(),
            report: Box::new(report),
            halt: halt.clone(),
            warn,
            state: Mutex::new(State {
                queue: Queue::new(),
                caution: Caution::default(),
                running: BTreeMap::new(),
                takes: 0,
                tasks: 0,
                coming: 0,
                is_failing: false,
                lacks_sequence: false,
                probe: None,
                retry_at: now,
                fitting: 0,
                taken_at: now,
                finished_at: now,
                next_warning_at: now,
            }),
            changed: Notify::new(),
            may_have_room: Notify::new(),
            backpressure: tokio::sync::Mutex::default(),
        })
    }

    pub(crate) fn add(&self, jobs: Vec<Job<'_>>, tickets: Vec<T>) {
        let jobs = jobs.into_iter().map(Job::into_owned);
        let arrivals = Vec::from_iter(jobs.zip(tickets).map(arrival_of));
        self.change(|state| arrivals.into_iter().for_each(|it| state.queue.add(it)));
    }

    /// Returns the number of the unfinished messages, and their size in bytes.
    pub(crate) fn unfinished(&self) -> (usize, usize) {
        let queue = &self.state.lock().queue;
        (queue.count_unfinished(), queue.bytes())
    }

    /// Lets `look` see the ticket of the oldest unfinished message.
    pub(crate) fn with_oldest<R>(&self, look: impl FnOnce(&T) -> R) -> Option<R> {
        self.state.lock().queue.oldest_ticket().map(look)
    }

    /// Waits until messages may have finished, and at most for a [`TICK`].
    pub(crate) async fn wait_for_change(&self) {
        self.may_have_room.notified().await;
    }

    pub(crate) async fn wait_until_empty(&self) {
        while self.state.lock().queue.count_unfinished() > 0 {
            self.wait_for_change().await;
        }
    }

    pub(crate) fn lacks_sequence(&self) -> bool {
        self.state.lock().lacks_sequence
    }

    /// Starts tasks. After the halt, it returns when the running transactions have ended. Dropping the future aborts
    /// them.
    pub(crate) async fn run(self: &Arc<Self>) {
        let mut tasks = JoinSet::new();
        while !(self.halt.is_cancelled() && self.state.lock().tasks == 0) {
            self.may_have_room.notify_one();
            while tasks.try_join_next().is_some() {}
            let wait = self.start_tasks(&mut tasks).min(TICK);
            let change = time::timeout(wait, self.changed.notified());
            if self.halt.is_cancelled() && self.state.lock().tasks > 0 {
                _ = change.await;
            } else {
                self.halt.run_until_cancelled(change).await;
            }
        }
    }

    /// Changes the state, and lets [`run`](Self::run) look at it.
    fn change<R>(&self, change: impl FnOnce(&mut State<T>) -> R) -> R {
        let result = change(&mut self.state.lock());
        self.changed.notify_one();
        result
    }

    /// Starts a task for each share that is due and has none. Returns after how long another one can become due.
    fn start_tasks(self: &Arc<Self>, tasks: &mut JoinSet<()>) -> Duration {
        let mut state = self.state.lock();
        state.retry_one();
        let due = self.shares_due(&state);
        let free = most_tasks(&self.runner).saturating_sub(state.tasks);
        let count = due.saturating_sub(state.coming).min(free);
        state.tasks += count;
        state.coming = due.min(state.coming + count);
        let is_early = due == 0 && state.queue.count_ready() > 0 && !self.halt.is_cancelled();
        let wait = match is_early {
            true => self.wait_for_share(&state),
            false => Duration::MAX,
        };
        drop(state);

        for _ in 0..count {
            let task = Arc::clone(self).run_task();
            let task = self.runner.shared.permits.mark_holder(task);
            tasks.spawn(in_current_trace(task));
        }
        wait
    }

    /// Lists start one at a time. Each start wakes the dispatcher, which then looks at what is left.
    fn shares_due(&self, state: &State<T>) -> usize {
        let ready = state.queue.count_ready();
        if self.halt.is_cancelled() || !self.wait_for_share(state).is_zero() {
            0
        } else if self.runner.policy.is_bulk || state.is_failing {
            ready.min(1)
        } else {
            ready.div_ceil(self.share_size(state).enough)
        }
    }

    /// Returns how long the next share must wait. An outage thus costs one try a second, however many keys wait.
    fn wait_for_share(&self, state: &State<T>) -> Duration {
        if state.is_failing {
            PAUSE.saturating_sub(state.taken_at.elapsed())
        } else if self.runner.policy.is_bulk && state.queue.count_taken() > 0 {
            self.wait_for_list(state)
        } else {
            Duration::ZERO
        }
    }

    /// Returns how long a list must wait before it starts beside the running ones.
    fn wait_for_list(&self, state: &State<T>) -> Duration {
        let (queue, batch_size) = (&state.queue, self.runner.policy.batch_size);
        let (interval, messages) = match queue.can_fill(MESSAGES_PER_TASK.min(batch_size)) {
            true => (Duration::ZERO, queue.count_unfinished().min(batch_size)),
            false => (LIST_INTERVAL.saturating_sub(state.taken_at.elapsed()), 0),
        };
        interval.max(
            state
                .caution
                .wait(state.running.values(), messages, Instant::now()),
        )
    }

    /// Spreads the unfinished messages over the tasks. Lists are not made shorter than their default for that.
    fn share_size(&self, state: &State<T>) -> Size {
        let runner = &self.runner;
        let mut per_task = state.queue.count_unfinished().div_ceil(most_tasks(runner));
        let mut most = usize::MAX;
        if runner.policy.is_bulk {
            per_task = per_task.max(DEFAULT_LIST);
            // A list that outlasts the timeout runs twice. So lists start as long as those of `process_batch`, and grow
            // only as far as the handler's speed allows.
            if runner.policy.timeout.is_some() {
                let shortest = runner.policy.batch_size.div_ceil(most_tasks(runner));
                most = state.fitting.max(shortest).max(MESSAGES_PER_TASK);
            }
        }
        Size {
            enough: share_size(runner, per_task),
            most: share_size(runner, most),
        }
    }
}

/// Returns whether the inbox has refused a message because its context has no declared sequence. No repeat cures that.
pub(crate) fn lacks_sequence(error: &Error) -> bool {
    // The application's own hooks and policies can raise its SQLSTATE, 42704, too.
    let report = error.of_inbox().and_then(|it| server_report(it));
    report.is_some_and(|it| it.constraint == Some("inbox_declared"))
}

fn arrival_of<T>((job, ticket): (Job<'static>, T)) -> Arrival<Job<'static>, T> {
    let message = &job.message;
    let mut keys = Vec::from_iter(job.id().map(|it| Key::Id(it.to_owned())));
    keys.extend(job.context().map(|it| Key::Context(it.to_owned())));
    let headers = message.headers.as_object().into_iter().flatten();
    let headers = headers.map(|(name, value)| name.len() + value.as_str().map_or(0, str::len));
    let key = message.key.as_deref().unwrap_or_default();
    Arrival {
        bytes: message.payload.len() + key.len() + headers.sum::<usize>(),
        keys,
        message: job,
        ticket,
    }
}
