//! After each disturbance, the backlog must vanish **while the traffic goes on,** at half of the consumer's capacity.
//! `RECOVERY_ROUNDS` repeats the disturbances.

use std::{
    collections::{HashMap, VecDeque},
    env, thread,
    time::{Duration, Instant},
};

use throwaway_cluster::Cluster;

use crate::{
    concurrency::CONCURRENCY,
    driver::{Example, Trait},
    message::{Message, step},
    process::PATIENCE,
    run::Run,
    server::{Edition, start_cluster},
    work::until,
};

const CONSUMER: &str = "position";
const COLD_CONTEXTS: usize = 50;
/// How long a disturbance lasts.
const DISTURBANCE: Duration = Duration::from_secs(2);
/// A backlog of so many messages is nearly nothing: they are being handled.
const NEARLY_NOTHING: usize = 2;
const HAS_BATCHES: &str = "SELECT count(DISTINCT transaction) < count(*) FROM effect";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Reader {
    Process,
    Put,
    /// `process_batch` with all that the broker has, with `concurrency` if the client has it, and workers with a `batch_size`.
    Batches,
}

/// The broker, and the reader that passes its messages to the driver.
struct Traffic {
    run: Run,
    reader: Reader,
    /// All messages so far. Every second one has the context `hot`.
    sent: Vec<Message>,
    positions: HashMap<String, i64>,
    /// What the broker has not delivered yet.
    lag: VecDeque<Message>,
    interval: Duration,
    next_at: Instant,
}

impl Traffic {
    fn create(&mut self, context: &str) -> Message {
        let position = self.positions.entry(context.into()).or_default();
        *position += 1;
        let message = step(CONSUMER, context, *position);
        self.sent.push(message.clone());
        message
    }

    fn publish(&mut self) {
        let context = match self.sent.len() {
            count if count % 2 == 0 => "hot".into(),
            count => format!("cold-{}", count / 2 % COLD_CONTEXTS),
        };
        let message = self.create(&context);
        self.lag.push_back(message);
    }

    /// Returns whether the driver has acknowledged. A driver that has died is started again, with its workers.
    fn ask(&mut self, command: &str, message: &Message) -> bool {
        let answer = self.run.driver.ask(command, message);
        if answer.is_none() {
            self.run.insist("work", message);
        }
        answer.is_some_and(|it| it.starts_with("ok"))
    }

    /// Delivers up to this many messages. What is not acknowledged stays at the front.
    fn deliver(&mut self, at_most: usize) {
        let messages: Vec<_> = self.lag.iter().take(at_most).cloned().collect();
        let is_acknowledged = match self.reader {
            Reader::Process => self.ask("deliver", &messages[0]),
            Reader::Put => self.ask("put", &messages[0]),
            Reader::Batches => {
                messages.iter().all(|it| self.ask("queue", it))
                    && self.ask("deliver_batch", &messages[0])
            }
        };
        if is_acknowledged {
            self.lag.drain(..messages.len());
        }
    }

    /// Sets the rate to half of what the consumer handles when it gets one message at a time, as fast as it can.
    fn measure_capacity(&mut self) {
        // The first messages warm the process up.
        for count in [20, 60] {
            let began = Instant::now();
            (0..count).for_each(|_| self.publish());
            while !self.lag.is_empty() {
                self.deliver(1);
            }
            until(
                &mut self.run,
                "NOT EXISTS (SELECT FROM inbox.inbox_messages)",
            );
            self.interval = 2 * began.elapsed() / count;
        }
        self.next_at = Instant::now();
        println!("a message every {:?}", self.interval);
    }

    /// Publishes by the clock, however slow the consumer is, and delivers once.
    fn tick(&mut self) {
        if self.lag.is_empty() {
            thread::sleep(self.next_at.saturating_duration_since(Instant::now()));
        }
        while self.next_at <= Instant::now() {
            self.next_at += self.interval;
            self.publish();
        }
        self.deliver(if self.reader == Reader::Batches {
            20
        } else {
            1
        });
    }

    fn flow(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.tick();
        }
    }

    /// Counts the messages in the broker and in the inbox.
    fn backlog(&mut self) -> usize {
        let effects: i64 = self.run.value("SELECT count(*) FROM effect");
        let overdue = self.next_at.elapsed().as_micros() / self.interval.as_micros();
        self.sent.len() + usize::try_from(overdue).unwrap() - usize::try_from(effects).unwrap()
    }

    fn expect_recovery(&mut self, disturbance: &str) {
        let (began, behind) = (Instant::now(), self.backlog());
        while self.backlog() > NEARLY_NOTHING {
            assert!(
                began.elapsed() < PATIENCE,
                "after {disturbance}, the backlog has gone from {behind} to {}",
                self.backlog()
            );
            self.run.skip_backoff();
            self.flow(3 * self.interval);
        }
        let time = began.elapsed();
        println!("after {disturbance}, {behind} messages were caught up in {time:.1?}");
    }

    /// It lasts for some messages, also on a slow machine.
    fn flow_during_the_disturbance(&mut self) {
        self.flow(DISTURBANCE.max(12 * self.interval));
        assert!(self.backlog() > NEARLY_NOTHING, "it has disturbed nothing");
    }

    fn a_failure(&mut self) {
        let message = self.create("hot");
        self.run.plan(&message, "raise", i32::MAX);
        self.lag.push_back(message);
        self.flow_during_the_disturbance();
        self.run.execute("DELETE FROM fault");
        self.expect_recovery("a failure");
    }

    fn an_early_message(&mut self) {
        let late = self.create("hot");
        self.flow_during_the_disturbance();
        self.lag.push_back(late);
        self.expect_recovery("an early message");
    }

    fn a_pause(&mut self) {
        let call = |function| format!("SELECT inbox.{function}('{CONSUMER}')");
        self.run.execute(&call("inbox_pause"));
        self.flow_during_the_disturbance();
        self.run.execute(&call("inbox_resume"));
        self.expect_recovery("a pause");
    }

    /// A stored message kills the process, so its context waits for the lease.
    fn a_killed_worker(&mut self) {
        let message = self.create("hot");
        self.run.plan(&message, "crash", 1);
        self.run.put(&message);
        let began = Instant::now();
        while self.run.calls() < 2 {
            assert!(began.elapsed() < PATIENCE, "the message has not come back");
            self.tick();
        }
        self.expect_recovery("a killed worker");
    }

    fn a_restart(&mut self, server: &Cluster) {
        let outage = DISTURBANCE.max(12 * self.interval);
        thread::scope(|scope| {
            let restart = scope.spawn(|| {
                server.stop_fast().unwrap();
                thread::sleep(outage);
                server.start().unwrap();
            });
            while !restart.is_finished() {
                self.tick();
                // A reader waits before it repeats a message.
                thread::sleep(self.interval);
            }
        });
        self.run.reconnect();
        self.expect_recovery("a restart of the database");
    }
}

fn recovers(example: Example, edition: Edition, reader: Reader) {
    let server = start_cluster();
    let port = server.port().to_string();
    let batch_size = if reader == Reader::Batches { "50" } else { "1" };
    let settings = [
        ("PGPORT", &*port),
        ("INBOX_BATCH_SIZE", batch_size),
        (CONCURRENCY, "16"),
    ];
    let mut run = Run::with_all(edition.database_on(&server), example, &settings);
    // The capacity then depends little on what else the machine does. Only messages within 50 ms lead to batches.
    run.slow_down_transactions(if reader == Reader::Batches {
        0.02
    } else {
        0.04
    });
    run.insist("work", &step(CONSUMER, "none", 1));
    let mut traffic = Traffic {
        run,
        reader,
        sent: Vec::new(),
        positions: HashMap::new(),
        lag: VecDeque::new(),
        interval: Duration::ZERO,
        next_at: Instant::now(),
    };
    traffic.measure_capacity();
    for _ in 0..env::var("RECOVERY_ROUNDS").map_or(1, |it| it.parse().unwrap()) {
        traffic.a_failure();
        traffic.an_early_message();
        traffic.a_pause();
        traffic.a_killed_worker();
        traffic.a_restart(&server);
    }
    // One stall of the machine can keep the size below that of a batch for over 100 messages (W37).
    for _ in 0..10 {
        if reader == Reader::Batches && !traffic.run.holds(HAS_BATCHES) {
            traffic.a_pause();
        }
    }

    while !traffic.lag.is_empty() {
        traffic.deliver(1);
    }
    let Traffic { mut run, sent, .. } = traffic;
    run.skip_backoff();
    until(&mut run, "NOT EXISTS (SELECT FROM inbox.inbox_messages)");
    assert_eq!(
        run.holds(HAS_BATCHES),
        reader == Reader::Batches,
        "shared transactions"
    );
    run.expect_effects(&sent);
}

pub fn process_with_inbox_sql(example: Example) {
    recovers(example, Edition::InboxSql, Reader::Process);
}

pub fn put_with_the_extension(example: Example) {
    recovers(example, Edition::Extension, Reader::Put);
}

pub fn batches_with_inbox_sql(example: Example) {
    if example.has(Trait::Batches) {
        recovers(example, Edition::InboxSql, Reader::Batches);
    }
}
