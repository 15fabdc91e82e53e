//! Runs the messages of a broker's loop while the loop reads on, so that a slow one holds back only its own key (K1).
//!
//! The loop adds its polls to a [`Queue`]. The dispatcher starts a [`task`] for each *share* that is due, which is one
//! message, a batch or a list. It also passes finished polls back to the loop, which acknowledges them.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::Notify,
    task::{JoinSet, yield_now},
    time::{self, Instant},
};
use tokio_util::sync::CancellationToken;

use super::{
    Consumer, Pool,
    concurrency::{most_tasks, share_size},
    queue::{Arrival, Key, Limits, Queue, Size},
};
use crate::{
    error::Error,
    lock::lock,
    message::Message,
    processing::{
        bulk::{DEFAULT_LIST, MESSAGES_PER_TASK},
        job::Job,
        policy::Policy,
        telemetry::in_current_trace,
    },
};

mod task;

const LIMITS: Limits = Limits {
    unfinished: 5000,
    bytes: 64 << 20,
    unacknowledged: 100_000,
};

/// The wait before a broker's loop repeats messages.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// A bulk handler's short list does not start beside one that is younger than this. Many short lists would only fill
/// the CPUs, and would deadlock if they lock rows in no fixed order.
const LIST_INTERVAL: Duration = Duration::from_millis(20);

/// `R` is a poll's receipt, with which the loop acknowledges it.
pub(crate) struct Dispatcher<P: Pool, R> {
    consumer: Consumer<P>,
    stop: CancellationToken,
    /// Logs that messages will be repeated after this error.
    warn: fn(&Policy, &Error),
    state: Mutex<State<R>>,
    /// Wakes [`run`](Self::run).
    changed: Notify,
    /// Wakes [`wait_for_room`](Self::wait_for_room).
    may_have_room: Notify,
    /// Tasks wait for the workers one after the other. Each wait has a time limit, so waits that ran side by side could
    /// let the loop store faster than the workers drain.
    backpressure: tokio::sync::Mutex<()>,
}

struct State<R> {
    queue: Queue<Job<'static>, R>,
    tasks: usize,
    /// How many of them are on their way to a share that is due, so that no others start for it. This never exceeds the shares
    /// that are due: a task that is still logging in after its share is gone must not hold up the next one.
    coming: usize,
    /// Whether a transaction has raised an error, and no message has finished since.
    is_failing: bool,
    /// How many messages a bulk handler would finish in half its `timeout`, at its last speed.
    fitting: usize,
    taken_at: Instant,
    finished_at: Instant,
    next_warning_at: Instant,
}

impl<P: Pool, R: Send + 'static> Dispatcher<P, R> {
    pub(crate) fn new(
        consumer: &Consumer<P>,
        stop: &CancellationToken,
        warn: fn(&Policy, &Error),
    ) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self {
            consumer: consumer.clone(),
            stop: stop.clone(),
            warn,
            state: Mutex::new(State {
                queue: Queue::new(LIMITS),
                tasks: 0,
                coming: 0,
                is_failing: false,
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

    pub(crate) fn add_poll(&self, messages: &[Message<'_>], receipt: R) {
        let jobs = messages.iter().map(|it| self.consumer.job(it).into_owned());
        let arrivals = Vec::from_iter(jobs.map(arrival_of));
        lock(&self.state).queue.add_poll(arrivals, receipt);
        self.changed.notify_one();
    }

    /// Waits until the loop may read on.
    pub(crate) async fn wait_for_room(&self) {
        // The loop shares its task with `run`, and in a backlog it never waits for the broker.
        yield_now().await;
        while !lock(&self.state).queue.has_room() {
            self.may_have_room.notified().await;
        }
    }

    /// Starts tasks, and acknowledges the finished polls in order. After the stop, it returns when the running
    /// transactions have ended. Dropping the future aborts them.
    pub(crate) async fn run(self: &Arc<Self>, mut acknowledge: impl FnMut(R)) {
        let mut tasks = JoinSet::new();
        loop {
            let is_stopped = self.stop.is_cancelled();
            let is_over = is_stopped && lock(&self.state).tasks == 0;
            let receipts = lock(&self.state).queue.acknowledge();
            receipts.into_iter().for_each(&mut acknowledge);
            if is_over {
                return;
            }
            self.may_have_room.notify_one();

            while tasks.try_join_next().is_some() {}
            let wait = self.start_tasks(&mut tasks);
            let change = time::timeout(wait, self.changed.notified());
            if is_stopped {
                _ = change.await;
            } else {
                self.stop.run_until_cancelled(change).await;
            }
        }
    }

    /// Starts a task for each share that is due and has none. Returns after how long another one can become due.
    fn start_tasks(self: &Arc<Self>, tasks: &mut JoinSet<()>) -> Duration {
        let mut state = lock(&self.state);
        let due = self.shares_due(&state);
        let free = most_tasks(&self.consumer).saturating_sub(state.tasks);
        let count = due.saturating_sub(state.coming).min(free);
        state.tasks += count;
        state.coming = due.min(state.coming + count);
        let is_early = due == 0 && state.queue.count_ready() > 0 && !self.stop.is_cancelled();
        let wait = match is_early {
            true => self
                .interval(&state)
                .saturating_sub(state.taken_at.elapsed()),
            false => Duration::MAX,
        };
        drop(state);

        for _ in 0..count {
            let task = Arc::clone(self).run_task();
            let task = self.consumer.shared.permits.mark_holder(task);
            tasks.spawn(in_current_trace(task));
        }
        wait
    }

    /// Lists start one at a time. Each start wakes the dispatcher, which then looks at what is left.
    fn shares_due(&self, state: &State<R>) -> usize {
        let ready = state.queue.count_ready();
        if self.stop.is_cancelled() || state.taken_at.elapsed() < self.interval(state) {
            0
        } else if self.consumer.policy.is_bulk || state.is_failing {
            ready.min(1)
        } else {
            ready.div_ceil(self.share_size(state).enough)
        }
    }

    /// Returns how long after the last share the next one may start. An outage thus costs one try a second, however
    /// many keys wait.
    fn interval(&self, state: &State<R>) -> Duration {
        let (policy, queue) = (&self.consumer.policy, &state.queue);
        let long_list = MESSAGES_PER_TASK.min(policy.batch_size);
        if state.is_failing {
            PAUSE
        } else if policy.is_bulk && queue.count_taken() > 0 && !queue.can_fill(long_list) {
            LIST_INTERVAL
        } else {
            Duration::ZERO
        }
    }

    /// Spreads the unfinished messages over the tasks. Lists are not made shorter than their default for that.
    fn share_size(&self, state: &State<R>) -> Size {
        let consumer = &self.consumer;
        let mut per_task = state
            .queue
            .count_unfinished()
            .div_ceil(most_tasks(consumer));
        let mut most = usize::MAX;
        if consumer.policy.is_bulk {
            per_task = per_task.max(DEFAULT_LIST);
            // A list that outlasts the timeout runs twice. So lists start as long as those of `process_batch`, and grow
            // only as far as the handler's speed allows.
            if consumer.policy.timeout.is_some() {
                let shortest = consumer.policy.batch_size.div_ceil(most_tasks(consumer));
                most = state.fitting.max(shortest).max(MESSAGES_PER_TASK);
            }
        }
        Size {
            enough: share_size(consumer, per_task),
            most: share_size(consumer, most),
        }
    }
}

fn arrival_of(job: Job<'static>) -> Arrival<Job<'static>> {
    let message = &job.message;
    let mut keys = vec![Key::Id(message.id.to_string())];
    keys.extend(job.context().map(|it| Key::Context(it.to_owned())));
    let headers = message.headers.as_object().into_iter().flatten();
    let headers = headers.map(|(name, value)| name.len() + value.as_str().map_or(0, str::len));
    let key = message.key.as_deref().unwrap_or_default();
    Arrival {
        bytes: message.payload.len() + key.len() + headers.sum::<usize>(),
        keys,
        message: job,
    }
}
