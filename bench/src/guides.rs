//! The services of the guides behind a real Kafka broker, with the database a millisecond away, against a hand-written inbox.

use std::{
    collections::HashMap,
    fmt::Write,
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, ensure};
use throwaway_broker::kafka::{Kafka, SMALL_JVM};

use crate::{
    aged, aging,
    compare::{median_ratio, quantile},
    link::Link,
    program::{self, CONCURRENCY, Program, Running},
    server::{Server, Session},
    service::RATE,
    topic::{PATIENCE, Topic},
    workload::{EXTENSION, INBOX_SQL},
};

const EMPTY_DATABASE: &str = "guides";
/// No service may finish them within its turn.
const BACKLOG: usize = 50_000;
/// Meanwhile the pool fills, each connection plans its statements, and batches grow.
const WARM_UP: Duration = Duration::from_secs(3);
const WINDOW: Duration = Duration::from_secs(3);

/// The first three measure the rate in a backlog, and the others the latency at [`RATE`] in the aged inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Column {
    /// Like `Empty`, with a concurrency of 1.
    Serial,
    Empty,
    Aged,
    Steady,
    SteadyLocal,
}
use Column::{Aged, Empty, Serial, Steady, SteadyLocal};

const COLUMNS: [Column; 5] = [Serial, Empty, Aged, Steady, SteadyLocal];

/// Label, program, edition and the columns that are measured.
type Row = (&'static str, Program, &'static str, &'static [Column]);

/// The first is the baseline.
#[rustfmt::skip]
const ROWS: [Row; 7] = [
    ("hand-written, Rust",             Program::ByHand,          EXTENSION, &[Serial, Empty, Steady, SteadyLocal]),
    ("Rust guide, extension",          Program::Rust,            EXTENSION, &COLUMNS),
    ("Rust with batches, extension",   Program::RustWithBatches, EXTENSION, &[Empty, Aged, Steady, SteadyLocal]),
    ("Rust guide, `inbox.sql`",        Program::Rust,            INBOX_SQL, &[Empty, Aged]),
    ("Rust with batches, `inbox.sql`", Program::RustWithBatches, INBOX_SQL, &[Empty, Aged, Steady, SteadyLocal]),
    ("Python guide, extension",        Program::Python,          EXTENSION, &[Serial, Empty]),
    ("Node guide, extension",          Program::Node,            EXTENSION, &[Serial, Empty]),
];

/// The number of commits between two times, and their p95 since the send, in milliseconds.
const FIGURES: &str = "
    SELECT count(*), 1000 * percentile_cont(0.95) WITHIN GROUP (
        ORDER BY date_part('epoch', committed) - split_part(message_id, '/', 3)::float8)
    FROM reservation, pg_xact_commit_timestamp(xmin) AS committed WHERE committed BETWEEN $1 AND $2";

/// Counts the effects that are doubled, out of order, or behind a missing one.
const MISPLACED: &str = "
    SELECT count(*) FROM (
        SELECT message_id, row_number() OVER (PARTITION BY order_id ORDER BY number) AS place FROM reservation) AS r
    WHERE split_part(message_id, '/', 2)::bigint <> place";

const END_OTHER_SESSIONS: &str = "
    SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()";

/// What all turns share.
struct Setup<'a> {
    server: &'a Server,
    link: Link,
    backlog: Topic,
    broker: Kafka,
}

impl Setup<'_> {
    /// Runs a new process, and returns its rate or its p95. The p95 of one that falls behind is infinite.
    fn measure(&self, (_, program, edition, _): Row, column: Column) -> anyhow::Result<f64> {
        let (concurrency, port, database) = match column {
            Serial => (1, self.link.port, EMPTY_DATABASE),
            Empty => (CONCURRENCY, self.link.port, EMPTY_DATABASE),
            Aged | Steady => (CONCURRENCY, self.link.port, aged::DATABASE),
            SteadyLocal => (CONCURRENCY, self.server.cluster.port(), aged::DATABASE),
        };
        let session = &mut self.server.connect_to(database)?;
        session.execute("TRUNCATE reservation")?;
        aged::forget_rounds(session)?;
        aged::switch(session, edition)?;
        let mut steady = match column {
            Steady | SteadyLocal => Some(Topic::create(&self.broker, 200)?),
            Serial | Empty | Aged => None,
        };

        let url = format!("postgres://postgres@127.0.0.1:{port}/{database}");
        let mut service =
            program.start(concurrency, steady.as_ref().unwrap_or(&self.backlog), &url)?;
        wait_for_effects(session, &mut service, 2 * concurrency)?;
        let warm_up = if self.server.is_quick {
            Duration::ZERO
        } else {
            WARM_UP
        };
        let begin = SystemTime::now() + warm_up;
        match &mut steady {
            Some(topic) => topic.send_until(begin + WINDOW)?,
            None => thread::sleep(warm_up + WINDOW),
        }
        service.ensure_alive()?;
        drop(service);
        session.execute(END_OTHER_SESSIONS)?;
        verify(session)?;

        let (rate, p95) = figures(session, begin)?;
        Ok(match steady {
            None => rate,
            Some(_) if rate >= 0.95 * RATE as f64 => p95,
            Some(_) => f64::INFINITY,
        })
    }
}

fn effects(session: &mut Session) -> anyhow::Result<usize> {
    Ok(session.number("SELECT count(*) FROM reservation")? as usize)
}

fn wait_for_effects(
    session: &mut Session,
    service: &mut Running,
    count: usize,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while effects(session)? < count {
        service.ensure_alive()?;
        ensure!(Instant::now() < deadline, "the service is stuck");
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn verify(session: &mut Session) -> anyhow::Result<()> {
    ensure!(session.number(MISPLACED)? == 0, "an effect is misplaced");
    ensure!(effects(session)? < BACKLOG, "the backlog is too small");
    let stored = session.number("SELECT count(*) FROM sequenced_message")?;
    ensure!(stored == 0, "a healthy message has failed");
    Ok(())
}

/// Returns the rate and the p95 in the window.
fn figures(session: &Session, begin: SystemTime) -> anyhow::Result<(f64, f64)> {
    let Session { runtime, client } = session;
    let row = runtime.block_on(client.query_one(FIGURES, &[&begin, &(begin + WINDOW)]))?;
    let (count, p95): (i64, Option<f64>) = (row.get(0), row.get(1));
    Ok((
        count as f64 / WINDOW.as_secs_f64(),
        p95.unwrap_or(f64::INFINITY),
    ))
}

/// Returns the figures of each round, by row and column. The rows take turns, because the machine's speed varies.
fn measure_all(server: &Server) -> anyhow::Result<HashMap<(usize, Column), Vec<f64>>> {
    // The optimizing compiler of a new JVM would take a core from the first turns.
    let broker = Kafka::start(&SMALL_JVM)?;
    let setup = Setup {
        server,
        link: Link::to(server.cluster.port())?,
        backlog: Topic::create(&broker, BACKLOG)?,
        broker,
    };
    let mut cells = HashMap::<_, Vec<_>>::new();
    for column in COLUMNS.repeat(server.rounds.min(3)) {
        for (number, row @ (label, .., columns)) in ROWS.into_iter().enumerate() {
            if columns.contains(&column) {
                let figure = setup.measure(row, column).context(label)?;
                eprintln!("{label}, {column:?}: {figure:.0}");
                cells.entry((number, column)).or_default().push(figure);
            }
        }
    }
    Ok(cells)
}

fn cell(column: Column, rounds: &[f64], baseline: &[f64]) -> String {
    let median = quantile(&mut rounds.to_vec(), 0.5);
    match column {
        Serial => format!("{median:.0}"),
        Empty | Aged => format!("{median:.0} ({:.2})", median_ratio(rounds, baseline)),
        Steady | SteadyLocal if median.is_finite() => format!("{median:.0} ms"),
        Steady | SteadyLocal => "falls behind".to_owned(),
    }
}

pub(crate) fn table(server: &Server) -> anyhow::Result<String> {
    program::build_packages()?;
    let millions = aging::packed(&mut aged::open(server)?)? as f64 / 1e6;
    aged::create(server, EMPTY_DATABASE, EXTENSION)?;
    let cells = measure_all(server)?;
    let mut text = format!(
        "
| messages/s (ratio) | concurrency 1 | concurrency {CONCURRENCY} | the same with {millions:.0} million ids | p95 at {RATE}/s | p95, local database |
|---|--:|--:|--:|--:|--:|
"
    );
    for (number, (label, ..)) in ROWS.iter().enumerate() {
        let row = COLUMNS.map(|column| match cells.get(&(number, column)) {
            Some(rounds) => cell(column, rounds, &cells[&(0, Empty)]),
            None => String::new(),
        });
        writeln!(text, "| {label} | {} |", row.join(" | "))?;
    }
    Ok(text)
}
