//! The reference workload, for minutes: ordered messages at a distance, with failures and housekeeping.
//!
//! One connection takes what has arrived. A second one retries failures and drains their contexts.

use std::{
    collections::HashMap,
    fmt::Write,
    fs,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, ensure};
use sequential_inbox_client::{Consumer, Status};

use crate::{
    server::{Server, Session},
    workload::{self, BATCH, CONTEXTS, EXTENSION, Event, Producer, handle, handle_or_fail},
};

/// Messages a second.
const RATE: usize = 1400;
const BACKOFF: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// A run fails if its messages are not processed this long after the last one has arrived.
const PATIENCE: Duration = Duration::from_secs(60);

/// The run is reported in this many parts, so that growth shows.
const PERIODS: usize = 3;

/// Longer latencies count as this many milliseconds.
const LONGEST: usize = 60_000;

/// Its size is fixed, so that measuring does not make the client's memory grow.
struct Period {
    /// The number of healthy messages for each latency, in milliseconds.
    latencies: Vec<AtomicUsize>,
    largest_backlog: AtomicUsize,
    largest_kilobytes: AtomicUsize,
}

impl Period {
    fn new() -> Self {
        Self {
            latencies: (0..=LONGEST).map(|_| AtomicUsize::new(0)).collect(),
            largest_backlog: AtomicUsize::new(0),
            largest_kilobytes: AtomicUsize::new(0),
        }
    }

    fn latency(&self, percentile: usize) -> usize {
        let counts = || self.latencies.iter().map(|count| count.load(Relaxed));
        let (all, mut seen) = (counts().sum::<usize>(), 0);
        let is_reached = |count| {
            seen += count;
            seen * 100 >= all * percentile
        };
        counts().position(is_reached).unwrap_or(LONGEST)
    }
}

struct Run {
    consumer: Consumer,
    start: Instant,
    duration: Duration,
    messages: usize,
    committed: AtomicUsize,
    periods: [Period; PERIODS],
}

impl Run {
    /// Messages arrive on schedule, however busy the consumer is.
    fn arrived(&self) -> usize {
        let due = self.start.elapsed().as_secs_f64() * RATE as f64;
        self.messages.min(due as usize)
    }

    fn period(&self, time: Duration) -> &Period {
        let number = time.div_duration_f64(self.duration) * PERIODS as f64;
        &self.periods[(number as usize).min(PERIODS - 1)]
    }

    /// A healthy message also counts if it has waited behind a failure.
    fn note_commit(&self, event: &Event) {
        self.committed.fetch_add(1, Relaxed);
        if !event.fails {
            let arrival = Duration::from_micros(event.arrival.unsigned_abs());
            let latency = self.start.elapsed().saturating_sub(arrival);
            let milliseconds = latency.as_micros().div_ceil(1000) as usize;
            self.period(arrival).latencies[milliseconds.min(LONGEST)].fetch_add(1, Relaxed);
        }
    }

    fn note_sizes(&self) -> anyhow::Result<()> {
        let backlog = self.arrived().saturating_sub(self.committed.load(Relaxed));
        let now = self.start.elapsed();
        ensure!(
            now < self.duration + PATIENCE,
            "{backlog} messages are left over"
        );
        let period = self.period(now);
        period.largest_backlog.fetch_max(backlog, Relaxed);
        period
            .largest_kilobytes
            .fetch_max(resident_kilobytes()?, Relaxed);
        Ok(())
    }

    fn feed(&self, Session { runtime, client }: &mut Session) -> anyhow::Result<()> {
        let mut producer = Producer::new("arrival", CONTEXTS);
        let mut fed = 0;
        while fed < self.messages {
            while fed == self.arrived() {
                thread::sleep(Duration::from_secs(1) / RATE as u32);
            }
            let message = |number| {
                producer.message(fastrand::u8(..100) == 0, (number * 1_000_000 / RATE) as i64)
            };
            let messages: Vec<_> = (fed + 1..=self.arrived())
                .take(BATCH)
                .map(message)
                .collect();
            fed += messages.len();
            let process = self.consumer.process_batch(client, &messages, |tx, batch| {
                Box::pin(handle_or_fail(tx, batch, true))
            });
            for (message, result) in messages.iter().zip(runtime.block_on(process)) {
                match result {
                    Ok(outcome) if outcome.status == Status::Processed => {
                        self.note_commit(&Event::of(message))
                    }
                    Err(error) if !error.is_stored() => return Err(error.into()),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn sweep(&self, Session { runtime, client }: &mut Session) -> anyhow::Result<()> {
        while self.committed.load(Relaxed) < self.messages {
            // A conflict repeats the handler, so a message can come twice.
            let mut handled = HashMap::new();
            let swept = runtime.block_on(self.consumer.sweep_batch(client, |tx, batch| {
                handled.extend(batch.iter().map(|it| (it.id.to_string(), Event::of(it))));
                Box::pin(handle(tx, batch))
            }))?;
            ensure!(swept.processed == handled.len(), "{swept:?}");
            handled.values().for_each(|event| self.note_commit(event));
            self.note_sizes()?;
            if !swept.more {
                thread::sleep(SWEEP_INTERVAL);
            }
        }
        Ok(())
    }

    fn table(&self) -> anyhow::Result<String> {
        let mut table = "
| until | median | p95 | peak backlog | client memory |
|--:|--:|--:|--:|--:|
"
        .to_owned();
        for (period, number) in self.periods.iter().zip(1..) {
            let end = self.duration.as_secs() * number / PERIODS as u64;
            let [median, p95] = [50, 95].map(|percentile| period.latency(percentile));
            let backlog = period.largest_backlog.load(Relaxed);
            let memory = period.largest_kilobytes.load(Relaxed) as f64 / 1024.0;
            writeln!(
                table,
                "| {end} s | {median} ms | {p95} ms | {backlog} | {memory:.1} MB |"
            )?;
        }
        Ok(table)
    }
}

fn resident_kilobytes() -> anyhow::Result<usize> {
    let status = fs::read_to_string("/proc/self/status")?;
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmRSS:");
    Ok(words.nth(1).context("no VmRSS")?.parse()?)
}

pub(crate) fn reference_workload(server: &Server) -> anyhow::Result<String> {
    let server = server.with_housekeeping()?;
    let mut session = workload::create(&server, "sustained", EXTENSION)?;
    let (mut feeder, _) = server.connect_from_afar("sustained")?;
    let (mut sweeper, _) = server.connect_from_afar("sustained")?;
    let run = Run {
        consumer: Consumer::new("arrival")
            .retry_after(BACKOFF)
            .drain_limit(BATCH),
        duration: server.duration,
        messages: server.duration.as_secs() as usize * RATE,
        committed: AtomicUsize::new(0),
        periods: [(); PERIODS].map(|()| Period::new()),
        start: Instant::now(),
    };
    thread::scope(|scope| {
        let sweeping = scope.spawn(|| run.sweep(&mut sweeper));
        run.feed(&mut feeder)?;
        sweeping
            .join()
            .map_err(|_| anyhow!("the sweeper panicked"))?
    })?;
    workload::verify(&mut session, run.messages)?;
    let worked = "SELECT count(last_run_at) FROM inbox_settings WHERE last_error IS NULL";
    ensure!(
        session.number(worked)? == 1,
        "housekeeping has failed, or has not run"
    );
    run.table()
}
