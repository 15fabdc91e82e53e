//! A bulk handler's reader stores messages fast, and its workers lease many at once. Both must still catch up (G15).

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::{
    bulk::BULK,
    concurrency::CONCURRENCY,
    driver::Example,
    message::{Message, step},
    process::{PATIENCE, PAUSE},
    run::Run,
    server::Edition,
    work::{self, CONSUMER},
};

const POLL: i64 = 500;
/// The driver's handler still runs a statement for each message, so this is well below a real one's rate.
const MESSAGES_PER_SECOND: f64 = 200.0;

/// A topic whose contexts take turns, and its reader.
struct Topic {
    run: Run,
    contexts: i64,
    delivered: i64,
    start: Instant,
}

impl Topic {
    fn new(example: Example, contexts: i64) -> Self {
        let variables = [BULK, (CONCURRENCY, "4"), ("INBOX_LEASE", "30")];
        let mut run = Run::with_all(Edition::InboxSql.database(), example, &variables);
        work::start(&mut run, "work");
        Self {
            run,
            contexts,
            delivered: 0,
            start: Instant::now(),
        }
    }

    fn message(&self, offset: i64) -> Message {
        step(
            CONSUMER,
            &format!("key-{}", offset % self.contexts),
            1 + offset / self.contexts,
        )
    }

    /// Delivers one poll of the messages before this offset.
    fn deliver(&mut self, end: i64) {
        let end = end.min(self.delivered + POLL);
        let poll = Vec::from_iter((self.delivered..end).map(|it| self.message(it)));
        if !poll.is_empty() {
            self.run.deliver_batch(&poll);
        }
        self.delivered = end;
    }

    fn published(&self) -> i64 {
        (self.start.elapsed().as_secs_f64() * MESSAGES_PER_SECOND) as i64
    }

    fn stored(&mut self) -> i64 {
        self.run
            .value("SELECT count(*) FROM inbox.sequenced_message")
    }

    /// Keeps the traffic going until the condition holds, for at most two minutes.
    fn flow_until(&mut self, what: &str, condition: impl Fn(&mut Self) -> bool) {
        let began = Instant::now();
        while !condition(self) {
            assert!(
                began.elapsed() < PATIENCE,
                "waited for {what}: {} messages are stored, and {} not delivered",
                self.stored(),
                self.published() - self.delivered
            );
            thread::sleep(5 * PAUSE);
            self.deliver(self.published());
        }
        println!("{what} came after {:.0?}", began.elapsed());
    }

    fn expect_all(&mut self) {
        let all = Vec::from_iter((0..self.delivered).map(|it| self.message(it)));
        work::expect(&mut self.run, &all);
    }
}

/// A pause stores messages of all contexts, and the process is killed while its workers drain them. Each context that
/// they have leased then begins with a suspect, which runs alone.
pub fn many_contexts(example: Example) {
    let topic = &mut Topic::new(example, 5000);
    topic
        .run
        .execute(&format!("SELECT inbox.inbox_pause('{CONSUMER}')"));
    topic.flow_until("the end of the pause", |it| {
        it.start.elapsed() >= Duration::from_secs(30)
    });
    topic
        .run
        .execute(&format!("SELECT inbox.inbox_resume('{CONSUMER}')"));
    work::until(
        &mut topic.run,
        "SELECT count(leased_until) >= 100 FROM inbox.sequenced_message",
    );
    topic.run.driver.restart(&[]);
    work::start(&mut topic.run, "work");
    topic.flow_until("the end of the backlog", |it| {
        it.stored() == 0 && it.published() - it.delivered < POLL
    });
    topic.expect_all();
}

/// The reader runs as fast as it can, and each failure sends the later messages of its context to the workers. Their
/// lists take half a second, whereas a transaction that only stores messages is fast.
pub fn few_contexts(example: Example) {
    const BACKLOG: i64 = 10_000;
    const HEAD_START: i64 = 3000;
    let topic = &mut Topic::new(example, 3);
    topic.run.slow_down_transactions(0.5);
    // The first three failures block all contexts. The later ones spare the third context, because nothing holds the
    // reader back while every context waits for a retry.
    let later = (500..BACKLOG).step_by(700).filter(|it| it % 3 != 2);
    for offset in (0..3).chain(later) {
        topic
            .run
            .plan_always(&topic.message(offset), "first_attempt");
    }
    // Backpressure begins when the workers have finished a list. Until then, only the machine's speed limits the reader,
    // so the test gives it a fixed head start.
    while topic.delivered < HEAD_START {
        topic.deliver(HEAD_START);
    }
    topic.run.skip_backoff();
    work::until(&mut topic.run, "EXISTS (SELECT FROM effect)");

    let mut most_stored = 0;
    while topic.delivered < BACKLOG {
        topic.deliver(BACKLOG);
        most_stored = most_stored.max(topic.stored());
        topic.run.skip_backoff();
    }
    println!("at most {most_stored} messages were stored");
    assert!(
        most_stored <= HEAD_START + POLL,
        "the reader has outrun the workers"
    );
    topic.expect_all();
}
