//! Runs one service of the guides for a while, behind a real Kafka broker and with the database a millisecond away.

use std::{
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::ensure;
use throwaway_broker::kafka::{Kafka, SMALL_JVM};
use throwaway_proxy::Proxy;

use crate::{
    aged,
    program::{Handler, Program, Running},
    server::{Server, Session},
    service::RATE,
    topic::{PATIENCE, Topic},
};

/// Meanwhile the pool fills, and each connection plans its statements.
pub(crate) const WARM_UP: Duration = Duration::from_secs(2);
/// In samples of a few seconds, the p95 varies by a factor of ten.
const LATENCY_SAMPLE: Duration = Duration::from_secs(60);
const MEMORY_SAMPLE: Duration = Duration::from_secs(20);

const COMMITS: &str = "FROM reservation, pg_xact_commit_timestamp(xmin) AS committed WHERE committed BETWEEN $1 AND $2";

/// The number of the part of an id that has the time at which a latency begins.
#[derive(Clone, Copy)]
pub(crate) enum Since {
    Send = 3,
    Poll = 4,
}

/// Counts the effects that are doubled, out of order, or behind a missing one.
const MISPLACED: &str = "
    SELECT count(*) FROM (
        SELECT message_id, row_number() OVER (PARTITION BY order_id ORDER BY number) AS place FROM reservation) AS r
    WHERE split_part(message_id, '/', 2)::bigint <> place";

const END_OTHER_SESSIONS: &str = "
    SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()";

/// What all turns share.
pub(crate) struct Stage<'a> {
    server: &'a Server,
    link: Proxy,
    pub(crate) broker: Kafka,
}

impl<'a> Stage<'a> {
    pub(crate) fn new(server: &'a Server) -> anyhow::Result<Self> {
        Ok(Self {
            server,
            link: server.link()?,
            // The optimizing compiler of a new JVM would take a core from the first turns.
            broker: Kafka::start(&SMALL_JVM)?,
        })
    }

    /// Starts a new process, and returns after its first commit.
    pub(crate) fn begin(
        &self,
        program: Program,
        handler: Handler,
        database: &str,
        topic: &Topic,
    ) -> anyhow::Result<Turn> {
        let mut session = self.server.connect_to(database)?;
        session.execute("TRUNCATE reservation, sequenced_message, sequence_instance CASCADE")?;
        aged::forget_rounds(&mut session)?;
        let url = format!(
            "postgres://postgres@127.0.0.1:{}/{database}",
            self.link.port()
        );
        let mut service = program.start(handler, topic, &url)?;
        wait_until(|| {
            service.ensure_alive()?;
            session.value("SELECT EXISTS (SELECT FROM reservation)")
        })?;
        Ok(Turn {
            session,
            service,
            should_fail: matches!(program, Program::Failing(_) | Program::Hinting(_)),
            should_wait: topic.has_late_records,
            sample: self.server.sample,
            is_quick: self.server.is_quick,
        })
    }
}

/// A running service. Each measurement ends it, and verifies its effects.
pub(crate) struct Turn {
    session: Session,
    service: Running,
    should_fail: bool,
    should_wait: bool,
    sample: Duration,
    is_quick: bool,
}

impl Turn {
    /// Returns the messages a second, in a backlog of this size.
    pub(crate) fn rate(mut self, backlog: usize) -> anyhow::Result<f64> {
        let (begin, length) = (SystemTime::now() + WARM_UP, self.sample);
        thread::sleep(WARM_UP + length);
        self.end()?;
        let effects = self.session.number("SELECT count(*) FROM reservation")?;
        ensure!(effects < backlog as i64, "the backlog is too small");
        Ok(self.aggregate("count(*)", begin, length)? / length.as_secs_f64())
    }

    /// Returns the p95 from send to commit at [`RATE`], or `None` if the service falls behind.
    pub(crate) fn p95(self, topic: &mut Topic) -> anyhow::Result<Option<f64>> {
        let [p95] = self.latencies(topic, [(Since::Send, 0.95)])?;
        Ok(p95)
    }

    /// Does the same for these quantiles, in milliseconds.
    pub(crate) fn latencies<const N: usize>(
        mut self,
        topic: &mut Topic,
        quantiles: [(Since, f64); N],
    ) -> anyhow::Result<[Option<f64>; N]> {
        let (begin, length) = (SystemTime::now() + WARM_UP, self.length(LATENCY_SAMPLE));
        topic.send_until(begin + length)?;
        self.end()?;
        let rate = self.aggregate("count(*)", begin, length)? / length.as_secs_f64();
        let mut latencies = [None; N];
        if rate >= 0.98 * RATE as f64 {
            for (latency, (since, quantile)) in latencies.iter_mut().zip(quantiles) {
                let aggregate = format!(
                    "1000 * percentile_cont({quantile}) WITHIN GROUP (
                         ORDER BY date_part('epoch', committed) - split_part(message_id, '/', {})::float8)",
                    since as u8
                );
                *latency = Some(self.aggregate(&aggregate, begin, length)?);
            }
        }
        Ok(latencies)
    }

    pub(crate) fn peak_megabytes(mut self) -> anyhow::Result<u64> {
        thread::sleep(self.length(MEMORY_SAMPLE));
        let peak = self.service.peak_megabytes();
        self.end()?;
        peak
    }

    fn length(&self, sample: Duration) -> Duration {
        if self.is_quick { sample / 10 } else { sample }
    }

    fn end(&mut self) -> anyhow::Result<()> {
        self.service.ensure_alive()?;
        self.service.kill();
        let session = &mut self.session;
        wait_until(|| Ok(session.number(END_OTHER_SESSIONS)? == 0))?;
        ensure!(session.number(MISPLACED)? == 0, "an effect is misplaced");
        let stored = session.number("SELECT count(*) FROM sequenced_message")?;
        let failed = session.number("SELECT count(last_error) FROM sequenced_message")?;
        ensure!(
            stored == 0 || self.should_fail || self.should_wait && failed == 0,
            "a healthy message has failed"
        );
        Ok(())
    }

    /// Evaluates an aggregate over the effects of a sample.
    fn aggregate(
        &self,
        aggregate: &str,
        begin: SystemTime,
        length: Duration,
    ) -> anyhow::Result<f64> {
        let Session { runtime, client } = &self.session;
        let sql = format!("SELECT ({aggregate})::float8 {COMMITS}");
        let row = runtime.block_on(client.query_one(&sql, &[&begin, &(begin + length)]))?;
        Ok(row.get(0))
    }
}

pub(crate) fn p95_cell(p95: Option<f64>) -> String {
    p95.map_or("falls behind".to_owned(), |it| format!("{it:.0} ms"))
}

fn wait_until(mut is_done: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !is_done()? {
        ensure!(Instant::now() < deadline, "the service is stuck");
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}
