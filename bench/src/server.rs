//! The server, and what is stored in it before anything is measured.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use throwaway_cluster::Cluster;
use tokio::runtime::{self, Runtime};
use tokio_postgres::{Client, NoTls, Statement};

use crate::link::Link;

/// Draws a new message id in a script for pgbench.
pub(crate) const NEW_ID: &str = "\\set id random(1000000000000000000, 8999999999999999999)\n";

/// The number of sequence instances for which messages arrive. They have the first odd numbers as ids.
pub(crate) const INSTANCES: u32 = 10_000;

pub(crate) struct Server {
    pub(crate) cluster: Cluster,
    pub(crate) is_quick: bool,
    /// How many million claims are stored to measure growth.
    pub(crate) millions: Vec<i64>,
    pub(crate) rounds: usize,
    /// How long one side runs in one round.
    pub(crate) seconds: u32,
    /// How long the sustained load lasts.
    pub(crate) duration: Duration,
}

impl Server {
    pub(crate) fn start(
        is_quick: bool,
        millions: Vec<i64>,
        duration: Duration,
    ) -> anyhow::Result<Self> {
        let cluster = Cluster::builder()
            .setting("shared_buffers", "512MB")
            // No checkpoint and no new WAL file disturbs a measurement.
            .setting("max_wal_size", "4GB")
            .setting("min_wal_size", "2GB")
            .setting("checkpoint_timeout", "30min")
            .start()?;
        Ok(Self {
            cluster,
            is_quick,
            millions,
            rounds: if is_quick { 1 } else { 9 },
            seconds: if is_quick { 1 } else { 2 },
            duration,
        })
    }

    /// Starts a second server as in production: with checkpoints, statistics and the background worker.
    pub(crate) fn with_housekeeping(&self) -> anyhow::Result<Self> {
        // Ten minutes have the default interval.
        let interval = (self.duration / 10).as_millis().min(60_000);
        let cluster = Cluster::builder()
            .setting("shared_buffers", "512MB")
            .preload("sequential_inbox")
            .setting(
                "sequential_inbox.housekeeping_interval",
                interval.to_string(),
            )
            .start()?;
        Ok(Self {
            cluster,
            millions: Vec::new(),
            ..*self
        })
    }

    /// Stores so many claims of each kind that their indexes have three levels.
    pub(crate) fn store_claims(&self) -> anyhow::Result<()> {
        let mut session = self.connect()?;
        session.execute(&format!(
            "CREATE EXTENSION sequential_inbox;
             SELECT inbox_declare_sequence('orders', '30 days');
             INSERT INTO sequence_instance (name, context_id, retain_until)
             SELECT 'orders', g, now() + interval '30 days' FROM generate_series(1, {INSTANCES}) g;
             CREATE TABLE one_table (LIKE inbox_claim_0 INCLUDING ALL);"
        ))?;
        for _ in 0..3 {
            session.rotate()?;
        }
        let ids = self.stored_ids(300_000);
        for table in 0..3 {
            session.execute(&format!(
                "INSERT INTO inbox_claim_{table} (consumer, message_id)
                 SELECT 'billing', id FROM {ids} WHERE number % 3 = {table}"
            ))?;
        }
        session.execute(&format!(
            "INSERT INTO one_table (consumer, message_id) SELECT 'billing', id FROM {ids};
             INSERT INTO sequential_inbox_idempotence
                 (message_type, idempotence_id, sequence_instance_id)
             SELECT 'order.placed', id, 1 + number % {INSTANCES} * 2 FROM {ids};
             RESET sequential_inbox.claim_retention;
             SELECT inbox_housekeeping()"
        ))?;
        session.settle()
    }

    /// Returns a subquery with this many numbers and ids. The ids lie evenly among the new ones, and come in random order: after a sorted
    /// one, new claims would soon split all pages of the index.
    pub(crate) fn stored_ids(&self, count: u64) -> String {
        let count = if self.is_quick { count / 100 } else { count };
        let distance = 8_000_000_000_000_000_000 / count;
        format!(
            "(SELECT number, (1000000000000000000 + number * {distance})::text AS id
              FROM generate_series(0::bigint, {count} - 1) AS number ORDER BY hashint8(number)) AS stored"
        )
    }

    /// Runs a script with pgbench and returns the messages a second. The script is one transaction
    /// or more, with this many messages.
    pub(crate) fn pgbench(&self, script: &str, clients: u32, messages: u32) -> anyhow::Result<f64> {
        let per_second = self.run_pgbench(script, clients, &format!("--time={}", self.seconds))?;
        Ok(per_second * f64::from(messages))
    }

    /// Runs a script with pgbench until this limit, and returns how often it ran in a second.
    pub(crate) fn run_pgbench(
        &self,
        script: &str,
        clients: u32,
        limit: &str,
    ) -> anyhow::Result<f64> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, script)?;
        let mut arguments = vec!["--no-vacuum".to_owned(), "--protocol=prepared".to_owned()];
        arguments.push(limit.to_owned());
        arguments.push(format!("--client={clients}"));
        arguments.push(format!("--jobs={clients}"));
        arguments.push(format!("--file={}", file.path().display()));
        let output = self.cluster.run("pgbench", arguments)?;
        let figure = output.split("tps = ").nth(1);
        let figure = figure.and_then(|text| text.split(' ').next()?.parse().ok());
        figure.with_context(|| format!("pgbench returned: {output}"))
    }

    pub(crate) fn connect(&self) -> anyhow::Result<Session> {
        self.connect_to("postgres")
    }

    pub(crate) fn connect_to(&self, database: &str) -> anyhow::Result<Session> {
        Session::open(&self.cluster.dsn_of(database))
    }

    /// Connects through a proxy that adds a millisecond to each round trip.
    pub(crate) fn connect_from_afar(&self, database: &str) -> anyhow::Result<(Session, Link)> {
        let link = Link::to(self.cluster.port())?;
        let [near, far] = [self.cluster.port(), link.port].map(|port| format!("port={port}"));
        let session = Session::open(&self.cluster.dsn_of(database).replace(&near, &far))?;
        Ok((session, link))
    }
}

/// A connection that blocks its thread.
pub(crate) struct Session {
    pub(crate) runtime: Runtime,
    pub(crate) client: Client,
}

impl Session {
    fn open(dsn: &str) -> anyhow::Result<Self> {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (client, connection) = runtime.block_on(tokio_postgres::connect(dsn, NoTls))?;
        runtime.spawn(connection);
        Ok(Self { runtime, client })
    }

    pub(crate) fn prepare(&self, sql: &str) -> anyhow::Result<Statement> {
        let statement = self.runtime.block_on(self.client.prepare(sql));
        statement.with_context(|| sql.to_owned())
    }

    pub(crate) fn execute(&mut self, sql: &str) -> anyhow::Result<()> {
        let done = self.runtime.block_on(self.client.batch_execute(sql));
        done.with_context(|| format!("{sql:.500}"))
    }

    pub(crate) fn number(&mut self, sql: &str) -> anyhow::Result<i64> {
        let row = self.runtime.block_on(self.client.query_one(sql, &[]));
        Ok(row.with_context(|| sql.to_owned())?.get(0))
    }

    /// Leaves nothing for autovacuum and the checkpointer to do during a measurement.
    pub(crate) fn settle(&mut self) -> anyhow::Result<()> {
        self.execute("VACUUM (ANALYZE)")?;
        self.execute("CHECKPOINT")
    }

    /// Empties the oldest table of plain claims, as soon as that is allowed. Returns how many
    /// milliseconds it took.
    pub(crate) fn rotate(&mut self) -> anyhow::Result<f64> {
        self.execute("SET sequential_inbox.claim_retention = '1s'")?;
        thread::sleep(Duration::from_millis(1100));
        let begin = Instant::now();
        let rotated = self.number("SELECT rotated::int::bigint FROM inbox_housekeeping()")?;
        ensure!(rotated == 1, "the claims were not rotated");
        Ok(begin.elapsed().as_secs_f64() * 1e3)
    }
}
