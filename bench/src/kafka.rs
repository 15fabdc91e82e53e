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
    compare::{median_ratio, quantile, turns},
    server::Server,
    workload::{self, EXTENSION, INBOX_SQL},
};

/// The topic and the label of each side. The first is the baseline.
const SIDES: [(&str, &str); 4] = [
    ("hand", "hand-written, unordered"),
    ("hand-batches", "hand-written, batches of 50"),
    ("single", "`process`"),
    ("batches", "`processBatch`"),
];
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

const SETTINGS: [&str; 9] = [
    "--logging.level.root=warn",
    "--spring.main.banner-mode=off",
    "--spring.autoconfigure.exclude=org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration",
    "--spring.data.jpa.repositories.enabled=false",
    "--spring.flyway.enabled=false",
    "--spring.datasource.hikari.maximum-pool-size=16",
    "--spring.kafka.listener.concurrency=12",
    "--spring.kafka.producer.key-serializer=org.apache.kafka.common.serialization.ByteArraySerializer",
    "--spring.kafka.producer.value-serializer=org.apache.kafka.common.serialization.ByteArraySerializer",
];

struct Service {
    process: Child,
    sent: usize,
}

impl Service {
    fn start(server: &Server, database: &str, broker: &Kafka) -> anyhow::Result<Self> {
        let url = format!(
            "jdbc:postgresql://127.0.0.1:{}/{database}?user=postgres",
            server.cluster.port()
        );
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
        Ok(Self { process, sent: 0 })
    }

    /// Returns the messages a second, and the p95 in milliseconds. A rate of 0 means a backlog.
    fn measure(
        &mut self,
        topic: &str,
        count: usize,
        rate: usize,
        products: usize,
    ) -> anyhow::Result<(f64, f64)> {
        let Child { stdin, stdout, .. } = &mut self.process;
        writeln!(
            stdin.as_mut().context("no input")?,
            "{topic} {count} {rate} {products}"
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
}

impl Drop for Service {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) fn spring_service(server: &Server) -> anyhow::Result<String> {
    let mut table = format!(
        "\n| edition | | backlog, messages/s | ratio | ratio with {POPULAR} popular rows | p95 at {RATE} messages/s |\n|---|---|--:|--:|--:|--:|\n"
    );
    table += &rows(server, "kafka_file", "`inbox.sql`", INBOX_SQL)?;
    table += &rows(server, "kafka_extension", "extension", EXTENSION)?;
    Ok(table)
}

/// Measures one edition with a broker and a service of its own, so it also has its own baseline.
fn rows(
    server: &Server,
    database: &str,
    edition: &str,
    installation: &str,
) -> anyhow::Result<String> {
    server.cluster.createdb(database)?;
    let mut session = server.connect_to(database)?;
    session.execute("CREATE SCHEMA inbox; SET search_path = inbox")?;
    session.execute(installation)?;
    session.execute("RESET search_path")?;
    session.execute(SET_UP)?;
    let broker = Kafka::start(&JVM)?;
    let mut service = Service::start(server, database, &broker)?;

    let (rounds, backlog, steady) = if server.is_quick {
        (1, 200, 200)
    } else {
        (3, 12_000, 5 * RATE)
    };
    // The JIT compilers need more than the one round that `turns` leaves out.
    for (topic, _) in SIDES {
        service.measure(topic, backlog, 0, PRODUCTS)?;
    }
    let mut measure = |count, rate, products| {
        turns(rounds, SIDES.len(), |side| {
            service.measure(SIDES[side].0, count, rate, products)
        })
    };
    let rates = column(&measure(backlog, 0, PRODUCTS)?, |it| it.0);
    let steady = measure(steady, RATE, PRODUCTS)?;
    // It is the last, because it shrinks the batches.
    let popular = column(&measure(backlog / 3, 0, POPULAR)?, |it| it.0);
    workload::verify(&mut session, service.sent)?;

    let (held_rates, latencies) = (column(&steady, |it| it.0), column(&steady, |it| it.1));
    let median = |figures: &[f64]| quantile(&mut figures.to_vec(), 0.5);
    let mut table = String::new();
    for (side, (_, label)) in SIDES.iter().enumerate() {
        let rate = median(&rates[side]);
        let [ratio, popular] = [&rates, &popular].map(|it| median_ratio(&it[side], &it[0]));
        // A latency would then only show how long the round was.
        let p95 = if rate < RATE as f64 || median(&held_rates[side]) < 0.9 * RATE as f64 {
            "cannot hold that rate".to_owned()
        } else {
            format!("{:.0} ms", median(&latencies[side]))
        };
        writeln!(
            table,
            "| {edition} | {label} | {rate:.0} | {ratio:.2} | {popular:.2} | {p95} |"
        )?;
    }
    Ok(table)
}

/// Selects one figure of each round of each side.
fn column(sides: &[Vec<(f64, f64)>], figure: fn(&(f64, f64)) -> f64) -> Vec<Vec<f64>> {
    let select = |rounds: &Vec<_>| rounds.iter().map(figure).collect();
    sides.iter().map(select).collect()
}
