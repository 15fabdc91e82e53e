//! The Spring starter behind a real Kafka broker, against a hand-written inbox. The producer and
//! the listeners are in ../spring/Bench.java.

use std::{
    fmt::Write as _,
    io::{BufRead, BufReader, Write as _},
    process::{Child, Stdio},
};

use anyhow::Context;
use throwaway_broker::kafka::{Boot, Kafka};

use crate::{
    compare::quantile,
    link::Link,
    server::{Server, Session},
    workload::{self, EXTENSION, INBOX_SQL},
};

/// The topic and the label of each side. The first is the baseline.
const SIDES: [(&str, &str); 4] = [
    ("hand", "hand-written, unordered"),
    ("hand-batches", "hand-written, batches of 50"),
    ("single", "`process`"),
    ("batches", "`processBatch`"),
];
/// Each side runs with each of these numbers of listener threads, and is shown at its best.
const THREADS: [usize; 3] = [2, 4, 12];
/// How many rows the handlers update: all, or few popular ones, for which batches wait on each other.
const PRODUCTS: usize = 100_000;
const POPULAR: usize = 500;
const RATE: usize = 1400;
const JVM: [&str; 3] = ["-XX:+UseSerialGC", "-Xms512m", "-Xmx512m"];

const SET_UP: &str = "
SELECT inbox.inbox_declare_sequence('single', ordering => 'arrival');
SELECT inbox.inbox_declare_sequence('batches', ordering => 'arrival');
CREATE TABLE seen (consumer text, id text, at timestamptz DEFAULT now(), PRIMARY KEY (consumer, id));
CREATE TABLE effect (serial bigserial, context text, number bigint);
CREATE TABLE stock (sku integer PRIMARY KEY, available bigint) WITH (fillfactor = 50);
INSERT INTO stock SELECT generate_series(0, 99999), 1000000;
ANALYZE stock;
";

const SETTINGS: [&str; 10] = [
    // The example's application.properties is on the class path, and its polls are too small to fill a batch.
    "--spring.config.name=bench",
    "--logging.level.root=warn",
    "--spring.main.banner-mode=off",
    "--spring.autoconfigure.exclude=org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration",
    "--spring.data.jpa.repositories.enabled=false",
    "--spring.flyway.enabled=false",
    "--spring.datasource.hikari.maximum-pool-size=16",
    // A listener thread learns of a rebalance with its next heartbeat.
    "--spring.kafka.consumer.heartbeat-interval=300ms",
    "--spring.kafka.producer.key-serializer=org.apache.kafka.common.serialization.ByteArraySerializer",
    "--spring.kafka.producer.value-serializer=org.apache.kafka.common.serialization.ByteArraySerializer",
];

/// What the producer sends in one round.
#[derive(Clone, Copy)]
struct Load {
    count: usize,
    /// Messages a second, or 0 for a backlog.
    rate: usize,
    products: usize,
}

/// The medians of one side with one number of threads.
#[derive(Clone, Copy)]
struct Figures {
    threads: usize,
    rate: f64,
    p95: f64,
}

/// A service with a broker and a database of its own.
struct Service {
    process: Child,
    session: Session,
    sent: usize,
    is_quick: bool,
    _broker: Kafka,
}

impl Service {
    /// It connects to `port`, which leads to the server.
    fn start(
        server: &Server,
        port: u16,
        database: &str,
        installation: &str,
    ) -> anyhow::Result<Self> {
        server.cluster.createdb(database)?;
        let mut session = server.connect_to(database)?;
        session.execute("CREATE SCHEMA inbox; SET search_path = inbox")?;
        session.execute(installation)?;
        session.execute("RESET search_path")?;
        session.execute(SET_UP)?;
        let broker = Kafka::start(&JVM)?;
        let url = format!("jdbc:postgresql://127.0.0.1:{port}/{database}?user=postgres");
        let process = Boot::Four
            .command(&JVM, "bench.Bench")?
            .args(SETTINGS)
            .arg(format!("--spring.datasource.url={url}"))
            .arg(format!(
                "--spring.kafka.bootstrap-servers={}",
                broker.address()
            ))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(Self {
            process,
            session,
            sent: 0,
            is_quick: server.is_quick,
            _broker: broker,
        })
    }

    /// Returns the messages a second, and the p95 in milliseconds.
    fn round(&mut self, topic: &str, threads: usize, load: Load) -> anyhow::Result<(f64, f64)> {
        let Load {
            count,
            rate,
            products,
        } = load;
        let count = if self.is_quick { 100 } else { count };
        let Child { stdin, stdout, .. } = &mut self.process;
        writeln!(
            stdin.as_mut().context("no input")?,
            "{topic} {threads} {count} {rate} {products}"
        )?;
        let mut answer = String::new();
        BufReader::new(stdout.as_mut().context("no output")?).read_line(&mut answer)?;
        let (rate, p95) = answer
            .trim()
            .split_once(' ')
            .context("the service has failed")?;
        self.sent += count;
        Ok((rate.parse()?, p95.parse()?))
    }

    /// The JIT compilers need tens of thousands of messages, and the batches must grow.
    fn warm_up(&mut self) -> anyhow::Result<()> {
        for (topic, _) in SIDES {
            self.round(topic, THREADS[1], backlog(topic, 12, PRODUCTS))?;
        }
        Ok(())
    }

    /// Returns the figures of each side. The sides take turns, because the machine's speed varies.
    fn measure(&mut self, load: impl Fn(&str) -> Load) -> anyhow::Result<[Vec<Figures>; 4]> {
        let (rounds, choices) = if self.is_quick {
            (1, &THREADS[..2])
        } else {
            (3, &THREADS[..])
        };
        let mut sides: [Vec<Figures>; 4] = Default::default();
        for &threads in choices {
            let mut results: [Vec<(f64, f64)>; 4] = Default::default();
            for _ in 0..rounds {
                for ((topic, _), results) in SIDES.iter().zip(&mut results) {
                    results.push(self.round(topic, threads, load(topic))?);
                }
            }
            for (side, results) in sides.iter_mut().zip(results) {
                let (mut rates, mut latencies): (Vec<_>, Vec<_>) = results.into_iter().unzip();
                let (rate, p95) = (quantile(&mut rates, 0.5), quantile(&mut latencies, 0.5));
                side.push(Figures { threads, rate, p95 });
            }
        }
        workload::verify(&mut self.session, self.sent)?;
        Ok(sides)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns a backlog that takes this side roughly so many seconds.
fn backlog(topic: &str, seconds: usize, products: usize) -> Load {
    let rate = if topic.ends_with("batches") {
        8000
    } else {
        2500
    };
    Load {
        count: seconds * rate,
        rate: 0,
        products,
    }
}

fn fastest(side: &[Figures]) -> anyhow::Result<&Figures> {
    side.iter()
        .max_by(|a, b| a.rate.total_cmp(&b.rate))
        .context("nothing was measured")
}

/// Shows a side's best rate with its threads, and the ratio to the best of the first side.
fn rate_cells(sides: &[Vec<Figures>], side: usize) -> anyhow::Result<String> {
    let Figures { threads, rate, .. } = fastest(&sides[side])?;
    let ratio = rate / fastest(&sides[0])?.rate;
    Ok(format!("{rate:.0} ({threads}) | {ratio:.2}"))
}

/// If a side falls behind, its latency only shows how long the round was.
fn latency_cell(side: &[Figures]) -> String {
    let steady = side.iter().filter(|it| it.rate >= 0.9 * RATE as f64);
    match steady.min_by(|a, b| a.p95.total_cmp(&b.p95)) {
        Some(Figures { threads, p95, .. }) => format!("{p95:.0} ms ({threads})"),
        None => "cannot hold that rate".to_owned(),
    }
}

pub(crate) fn spring_service(server: &Server) -> anyhow::Result<String> {
    let mut tables = format!(
        "\n| edition | | backlog, messages/s | ratio | with {POPULAR} popular rows | ratio | p95 at {RATE} messages/s |\n|---|---|--:|--:|--:|--:|--:|\n"
    );
    tables += &local_rows(server, "kafka_file", "`inbox.sql`", INBOX_SQL)?;
    tables += &local_rows(server, "kafka_extension", "extension", EXTENSION)?;
    tables += "\n| `inbox.sql`, 1 ms away | backlog, messages/s | ratio |\n|---|--:|--:|\n";
    tables += &distant_rows(server)?;
    Ok(tables)
}

fn local_rows(
    server: &Server,
    database: &str,
    edition: &str,
    installation: &str,
) -> anyhow::Result<String> {
    let mut service = Service::start(server, server.cluster.port(), database, installation)?;
    service.warm_up()?;
    // In a shorter round, the wait for the first fetch and for the last thread would weigh too much.
    let rates = service.measure(|topic| backlog(topic, 3, PRODUCTS))?;
    let steady = service.measure(|_| Load {
        count: 2 * RATE,
        rate: RATE,
        products: PRODUCTS,
    })?;
    // It is the last, because it shrinks the batches.
    let popular = service.measure(|topic| backlog(topic, 1, POPULAR))?;

    let mut rows = String::new();
    for (side, (_, label)) in SIDES.iter().enumerate() {
        let (rate, popular) = (rate_cells(&rates, side)?, rate_cells(&popular, side)?);
        let p95 = latency_cell(&steady[side]);
        writeln!(rows, "| {edition} | {label} | {rate} | {popular} | {p95} |")?;
    }
    Ok(rows)
}

/// Threads now mostly wait for the network, so more of them help.
fn distant_rows(server: &Server) -> anyhow::Result<String> {
    let link = Link::to(server.cluster.port())?;
    let mut service = Service::start(server, link.port, "kafka_distant", INBOX_SQL)?;
    let load = |topic: &str| {
        let load = backlog(topic, 1, PRODUCTS);
        Load {
            count: load.count / 2,
            ..load
        }
    };
    for (topic, _) in SIDES.repeat(8) {
        service.round(topic, THREADS[2], load(topic))?;
    }
    let rates = service.measure(load)?;
    let mut rows = String::new();
    for (side, (_, label)) in SIDES.iter().enumerate() {
        writeln!(rows, "| {label} | {} |", rate_cells(&rates, side)?)?;
    }
    Ok(rows)
}
