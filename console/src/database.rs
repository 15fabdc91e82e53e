//! The pool of connections, and the session of a request.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, anyhow};
use deadpool::{
    Runtime,
    managed::{Object, Pool, PoolError},
};
use deadpool_postgres::Transaction;
use tokio_postgres::{
    Config, Error, IsolationLevel, Statement, ToStatement, config::SslMode, error::DbError,
    types::ToSql,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{
    connection::Connector,
    options::Options,
    rates::{Meter, Numbers, Rates},
    rows::{Counter, FromRow, Rights},
};

/// How many connections the console needs at most. Further requests wait for a free one.
const CONNECTIONS: usize = 8;

/// How long a request waits for a connection.
const PATIENCE: Duration = Duration::from_secs(20);

/// The queries are written for the inbox of the console's own release, apart from its patch level.
const OLDEST_INBOX: &str = concat!(
    env!("CARGO_PKG_VERSION_MAJOR"),
    ".",
    env!("CARGO_PKG_VERSION_MINOR")
);

pub(crate) type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];
pub(crate) type Rows<T> = Result<Vec<T>, Error>;

/// Why a request gets no session.
pub(crate) enum Unavailable {
    /// No connection became free in time.
    Busy,
    /// The inbox is older than the console.
    Outdated,
    Error(Error),
}

/// The database, as one request uses it.
#[derive(Clone)]
pub(crate) struct Console {
    pub(crate) database: Arc<Database>,
    /// Who has logged in at the proxy.
    pub(crate) user: Option<String>,
}

impl Console {
    pub(crate) async fn open(&self) -> Result<Session, Unavailable> {
        self.database.open(self.user.clone()).await
    }
}

pub(crate) struct Database {
    pool: Pool<Connector>,
    shows_payloads: bool,
    writes: Meter,
    processed: Meter,
}

impl Database {
    /// Prepares the connections, but opens none.
    pub(crate) fn new(options: &Options) -> anyhow::Result<Self> {
        // The parser's error could contain a part of the password.
        let config: Result<Config, _> = options.database.parse();
        let mut config = config.map_err(|_| {
            anyhow!("the connection URL is invalid. Use postgres://user@host/database")
        })?;
        config.options(settings(options, config.get_options().unwrap_or_default()));
        let tls = (config.get_ssl_mode() == SslMode::Require)
            .then(MakeRustlsConnect::with_native_certs)
            .transpose()
            .map_err(|errors| anyhow!("cannot load the root certificates: {errors:?}"))?
            .map(|it| it.0);
        let pool = Pool::builder(Connector { config, tls })
            .max_size(CONNECTIONS)
            .runtime(Runtime::Tokio1)
            .wait_timeout(Some(PATIENCE))
            .create_timeout(Some(PATIENCE));
        Ok(Self {
            pool: pool.build().context("cannot create the connection pool")?,
            shows_payloads: options.show_payloads,
            writes: Meter::default(),
            processed: Meter::default(),
        })
    }

    /// Returns a session for one request.
    pub(crate) async fn open(&self, user: Option<String>) -> Result<Session, Unavailable> {
        let connection = self.pool.get().await.map_err(|error| match error {
            PoolError::Backend(error) => Unavailable::Error(error),
            _ => Unavailable::Busy,
        })?;
        let sql = include_str!("queries/rights.sql");
        let row = connection.client.query_one(sql, &[&OLDEST_INBOX]).await;
        let rights = row.and_then(|it| Rights::from_row(&it));
        let rights = rights.map_err(Unavailable::Error)?;
        if rights.is_outdated {
            return Err(Unavailable::Outdated);
        }
        Ok(Session {
            connection,
            user,
            name: rights.name,
            may_act: rights.may_act,
            wants_payloads: self.shows_payloads,
            may_read_payloads: rights.may_read_payloads,
            may_read_errors: rights.may_read_errors,
            has_statistics: rights.has_statistics,
            time: rights.time,
            date: rights.date,
            now: rights.now,
        })
    }

    /// Samples the server's counters, and returns how fast they grow.
    pub(crate) async fn rates(&self, session: &Session) -> Result<Rates, Error> {
        let read = async |sql: &str| -> Result<Numbers, Error> {
            let counters: Vec<Counter> = session.query(sql, &[]).await?;
            Ok(counters.into_iter().map(|it| (it.name, it.value)).collect())
        };
        let writes = read(include_str!("queries/write_counters.sql")).await?;
        let processed = match session.has_statistics {
            true => read(include_str!("queries/processed_counters.sql")).await?,
            false => Numbers::new(),
        };
        Ok(Rates {
            has_owners: !processed.is_empty(),
            owners: self.processed.rates(Instant::now(), processed),
            writes: self.writes.rates(Instant::now(), writes),
        })
    }
}

/// Returns the settings of the console, after those that its address has. With them, Postgres looks
/// rows up, however large the tables are. It estimates high costs for that, so `jit` would compile
/// the queries, which takes longer than to run them. If the server crashes, the last action may be
/// lost, and its message is as it was.
fn settings(options: &Options, given: &str) -> String {
    let read_only = if options.read_only { "on" } else { "off" };
    let shows_payloads = options.show_payloads;
    let mut settings = format!(
        "{given} -c default_transaction_read_only={read_only} -c lock_timeout=5s
         -c statement_timeout=30s -c synchronous_commit=off -c client_min_messages=warning
         -c jit=off -c enable_seqscan=off -c enable_hashjoin=off -c enable_mergejoin=off
         -c inbox_console.show_payloads={shows_payloads}"
    );
    if let Some(schema) = &options.schema {
        let name = schema.replace('"', "\"\"").replace(' ', "\\ ");
        settings.push_str(&format!(" -c search_path=\"{name}\""));
    }
    settings
}

pub(crate) struct Session {
    connection: Object<Connector>,
    /// Who has logged in at the proxy.
    pub(crate) user: Option<String>,
    /// The role and the database.
    pub(crate) name: String,
    /// Whether the role may call the functions for operators.
    pub(crate) may_act: bool,
    /// When the request came or, after an action, when that has ended. It is in Unix time.
    pub(crate) time: String,
    /// When the request came, in ISO 8601.
    pub(crate) date: String,
    /// The same, to compare it with other times of the server.
    pub(crate) now: SystemTime,
    /// Whether the console was started with `--show-payloads`.
    pub(crate) wants_payloads: bool,
    pub(crate) may_read_payloads: bool,
    pub(crate) may_read_errors: bool,
    has_statistics: bool,
}

impl Session {
    pub(crate) async fn query<T: FromRow>(
        &self,
        sql: &(impl ToStatement + ?Sized),
        parameters: Parameters<'_>,
    ) -> Rows<T> {
        let rows = self.connection.client.query(sql, parameters).await?;
        rows.iter().map(T::from_row).collect()
    }

    pub(crate) async fn prepare(&self, sql: &str) -> Result<Statement, Error> {
        self.connection.client.prepare_cached(sql).await
    }

    /// Begins a transaction in which each statement sees what was committed before it. Dropping it rolls it back.
    pub(crate) async fn begin(&mut self) -> Result<Transaction<'_>, Error> {
        let transaction = self.connection.client.build_transaction();
        transaction
            .isolation_level(IsolationLevel::ReadCommitted)
            .start()
            .await
    }

    /// Moves `time` to the present, because the buttons of a page leave out what has changed after it.
    pub(crate) async fn renew_time(&mut self) -> Result<(), Error> {
        let sql = "SELECT extract(epoch FROM now())::text";
        self.time = self
            .connection
            .client
            .query_one(sql, &[])
            .await?
            .try_get(0)?;
        Ok(())
    }

    /// Returns the server's warnings since the last call.
    pub(crate) fn take_warnings(&self) -> Vec<DbError> {
        self.connection.take_warnings()
    }
}
