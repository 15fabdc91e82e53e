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
const SIDES: [(&str, &str); 3] = [
    ("hand", "hand-written inbox, unordered"),
    ("plain", "plain consumer"),
    ("arrival", "arrival ordering"),
];
const RATE: usize = 1400;
const JVM: [&str; 3] = ["-XX:+UseSerialGC", "-Xms512m", "-Xmx512m"];

const SET_UP: &str = "
SELECT inbox.inbox_declare_sequence('arrival', ordering => 'arrival');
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
    fn measure(&mut self, topic: &str, count: usize, rate: usize) -> anyhow::Result<(f64, f64)> {
        let Child { stdin, stdout, .. } = &mut self.process;
        writeln!(
            stdin.as_mut().context("no input")?,
            "{topic} {count} {rate}"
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
        "\n| edition | | backlog, messages/s | ratio | p95 at {RATE} messages/s |\n|---|---|--:|--:|--:|\n"
    );
    table += &rows(server, "kafka_extension", "extension", EXTENSION)?;
    table += &rows(server, "kafka_file", "`inbox.sql`", INBOX_SQL)?;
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
        service.measure(topic, backlog, 0)?;
    }
    let mut rates = turns(rounds, SIDES.len(), |side| {
        Ok(service.measure(SIDES[side].0, backlog, 0)?.0)
    })?;
    let mut latencies = turns(rounds, SIDES.len(), |side| {
        Ok(service.measure(SIDES[side].0, steady, RATE)?.1)
    })?;
    workload::verify(&mut session, service.sent)?;

    let ratios: Vec<_> = rates.iter().map(|it| median_ratio(it, &rates[0])).collect();
    let mut table = String::new();
    for (side, (_, label)) in SIDES.iter().enumerate() {
        let [rate, p95] = [&mut rates, &mut latencies].map(|it| quantile(&mut it[side], 0.5));
        writeln!(
            table,
            "| {edition} | {label} | {rate:.0} | {:.2} | {p95:.0} ms |",
            ratios[side]
        )?;
    }
    Ok(table)
}
