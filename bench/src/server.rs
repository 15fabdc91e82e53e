//! The server, and connections to it.

use std::{fs, time::Duration};

use anyhow::Context;
use throwaway_cluster::Cluster;
use throwaway_proxy::Proxy;
use tokio::runtime::{self, Runtime};
use tokio_postgres::{Client, NoTls, Statement, types::FromSqlOwned};

use crate::Options;

pub(crate) struct Server {
    pub(crate) cluster: Cluster,
    pub(crate) is_quick: bool,
    /// How many million claims are stored to measure growth.
    pub(crate) millions: Vec<i64>,
    /// How many ids the aged inbox has.
    pub(crate) ids: i64,
    pub(crate) rounds: usize,
    /// How long a service of the guides, or a call, is timed in a backlog.
    pub(crate) sample: Duration,
    /// How long the sustained load lasts.
    pub(crate) duration: Duration,
}

impl Server {
    pub(crate) fn start(options: &Options, is_aged: bool) -> anyhow::Result<Self> {
        let ids = 1_000_000 * if options.quick { 1 } else { options.aged };
        let cluster = Cluster::builder()
            .setting("max_wal_size", "4GB")
            .setting("min_wal_size", "2GB");
        let cluster = if is_aged {
            cluster
                .setting(
                    "shared_buffers",
                    format!("{}MB", 1024 + 3 * ids / 1_000_000),
                )
                .setting("wal_level", "minimal") // does not log the aging
                .setting("max_wal_senders", "0")
                .setting("track_commit_timestamp", "on") // times the services of the guides
        } else {
            // No checkpoint disturbs a short measurement.
            cluster
                .setting("shared_buffers", "512MB")
                .setting("checkpoint_timeout", "30min")
        };
        Ok(Self {
            cluster: cluster.start()?,
            is_quick: options.quick,
            millions: options.millions.clone(),
            ids,
            rounds: if options.quick {
                1
            } else {
                options.rounds.into()
            },
            sample: Duration::from_secs(if options.quick { 1 } else { options.sample }),
            duration: Duration::from_secs(options.duration),
        })
    }

    /// Starts a proxy that puts the server a millisecond away.
    pub(crate) fn link(&self) -> anyhow::Result<Proxy> {
        Ok(Proxy::delaying(
            self.cluster.port(),
            Duration::from_millis(1),
        )?)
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
        self.value(sql)
    }

    pub(crate) fn value<T: FromSqlOwned>(&mut self, sql: &str) -> anyhow::Result<T> {
        let row = self.runtime.block_on(self.client.query_one(sql, &[]));
        Ok(row.with_context(|| sql.to_owned())?.get(0))
    }

    /// Leaves nothing for autovacuum and the checkpointer to do during a measurement.
    pub(crate) fn settle(&mut self) -> anyhow::Result<()> {
        self.execute("VACUUM (ANALYZE)")?;
        self.execute("CHECKPOINT")
    }
}
