//! Connections, and what the pages ask of the database.

use std::{
    collections::HashMap,
    ops::Not,
    slice,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, anyhow};
use deadpool::{
    Runtime,
    managed::{Object, Pool, PoolError},
};
use serde::{Deserialize, Serialize};
use tokio_postgres::{
    Config, Error, Row, Statement, config::SslMode, error::DbError, types::ToSql,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{
    connection::Connector,
    options::Options,
    queries::{CLAIMED, FILTER, KNOWN, NAMES, PACKED, PAYLOADS, PROCESSED, RIGHTS, STORED, WRITES},
    rates::{Meter, Numbers, Rates},
};

/// How many connections the console needs at most. Further requests wait for a free one.
const CONNECTIONS: usize = 8;

/// How long a request waits for a connection.
const PATIENCE: Duration = Duration::from_secs(20);

/// How many messages or contexts are on one page.
pub(crate) const PAGE: usize = 50;

fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// Which messages are meant. An empty text or a zero stands for all.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Filter {
    /// A status of `inbox_messages`, `leased`, `invalid` for a part of the dead letters, or `retrying`
    /// for failed messages that the inbox retries by itself.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) status: String,
    /// `sequence` or `consumer`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) kind: String,
    /// A sequence or a plain consumer. A message type counts as both if it is not declared.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(rename = "type", skip_serializing_if = "String::is_empty")]
    pub(crate) message_type: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) error: String,
    /// The id of a sequence instance.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) context: i64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) search: String,
    /// Whether `search` is a whole context or message id. Forms carry this along, so that a button does not
    /// turn to similar ids when the exact one has been processed meanwhile.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) exact: bool,
}

/// Returns a regular expression for a search: its words in a row, with any punctuation between them.
pub(crate) fn pattern(search: &str) -> String {
    let search = search.to_lowercase();
    let words = search.split(|it: char| !it.is_alphanumeric());
    let words: Vec<_> = words.filter(|it| !it.is_empty()).collect();
    if words.is_empty() && !search.is_empty() {
        // After this prefix, PostgreSQL takes the rest literally.
        return format!("***={search}");
    }
    words.join(r"[^[:alnum:]\u0001]+")
}

type Rows = Result<Vec<Row>, Error>;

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
        let row = connection
            .client
            .query_one(RIGHTS, &[])
            .await
            .map_err(Unavailable::Error)?;
        if row.get(5) {
            return Err(Unavailable::Outdated);
        }
        Ok(Session {
            connection,
            user,
            name: row.get(0),
            may_act: row.get(1),
            wants_payloads: self.shows_payloads,
            may_read_payloads: row.get(2),
            has_statistics: row.get(3),
            time: row.get(4),
            date: row.get(6),
            now: row.get(7),
        })
    }

    /// Samples the server's counters, and returns how fast they grow.
    pub(crate) async fn rates(&self, session: &Session) -> Result<Rates, Error> {
        let read = async |sql: &str| -> Result<Numbers, Error> {
            let rows = session.query(sql, &[]).await?;
            Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
        };
        let writes = read(WRITES).await?;
        let processed = match session.has_statistics {
            true => read(PROCESSED).await?,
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
    let mut settings = format!(
        "{given} -c default_transaction_read_only={read_only} -c lock_timeout=5s
         -c statement_timeout=30s -c synchronous_commit=off -c client_min_messages=warning
         -c jit=off -c enable_seqscan=off -c enable_hashjoin=off -c enable_mergejoin=off"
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
    /// When the request came, in Unix time.
    pub(crate) time: String,
    /// The same in ISO 8601.
    pub(crate) date: String,
    /// The same, to compare it with other times of the server.
    pub(crate) now: SystemTime,
    /// Whether the console was started with `--show-payloads`.
    pub(crate) wants_payloads: bool,
    pub(crate) may_read_payloads: bool,
    has_statistics: bool,
}

impl Session {
    pub(crate) async fn query(&self, sql: &str, parameters: &[&(dyn ToSql + Sync)]) -> Rows {
        self.connection.client.query(sql, parameters).await
    }

    /// Returns the server's warnings since the last call.
    pub(crate) fn take_warnings(&self) -> Vec<DbError> {
        self.connection.take_warnings()
    }

    /// Returns contexts, each with its `cause`: what it waits for, except for messages that wait
    /// themselves.
    pub(crate) async fn contexts(&self, found: &str, parameters: &[&(dyn ToSql + Sync)]) -> Rows {
        let sql = format!(
            "SELECT s.*, f.*, ARRAY(
                 SELECT w.type FROM unnest(s.waits_for) AS w (type)
                 WHERE NOT EXISTS (
                     SELECT FROM inbox_messages m
                     WHERE m.sequence_instance_id = s.id AND m.status = 'waiting'
                       AND m.message_type = w.type)) AS cause
             FROM ({found}) AS f JOIN inbox_sequences s USING (id)
             ORDER BY f.place, s.id"
        );
        self.query(&sql, parameters).await
    }

    /// Makes the search of a filter exact if the inbox knows a context or a message of that id.
    pub(crate) async fn narrow(&self, mut filter: Filter) -> Result<Filter, Error> {
        filter.search = filter.search.trim().to_owned();
        let search = &filter.search;
        if !filter.exact && !search.is_empty() {
            filter.exact = !self.query(KNOWN, &[search]).await?.is_empty()
                || !self.processed(slice::from_ref(search)).await?.is_empty();
        }
        Ok(filter)
    }

    async fn filtered(&self, sql: &str, filter: &Filter, more: &[&(dyn ToSql + Sync)]) -> Rows {
        let search = match filter.exact {
            true => filter.search.clone(),
            false => pattern(&filter.search),
        };
        let mut parameters: Vec<&(dyn ToSql + Sync)> = vec![
            &filter.name,
            &filter.message_type,
            &filter.error,
            &filter.context,
            &search,
            &filter.kind,
            &filter.exact,
        ];
        parameters.extend(more);
        self.query(sql, &parameters).await
    }

    /// Returns how many messages there are of each type and status, whatever type and status the
    /// filter has.
    pub(crate) async fn counts(&self, filter: &Filter) -> Rows {
        let filter = Filter {
            message_type: String::new(),
            ..filter.clone()
        };
        let sql = format!(
            "SELECT m.message_type, e.status, e.flag, count(*), count(*) FILTER (WHERE e.is_poison) AS poison,
                 count(*) FILTER (WHERE e.lacks_id) AS without_id, count(*) FILTER (WHERE e.lacks_payload) AS without_payload
             {FILTER} GROUP BY 1, 2, 3 ORDER BY 1"
        );
        self.filtered(&sql, &filter, &[]).await
    }

    /// Returns the number of messages for each message type and error.
    pub(crate) async fn groups(&self, filter: &Filter) -> Rows {
        let sql = format!(
            "SELECT m.message_type, e.error, count(*), max(m.state_changed_at) AS time,
                 count(*) FILTER (WHERE e.is_poison) AS poison, count(*) FILTER (WHERE e.lacks_id) AS without_id,
                 count(*) FILTER (WHERE e.lacks_payload) AS without_payload, min(e.headline) AS example
             {FILTER} AND $8 IN (e.status, e.flag)
             GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT 20"
        );
        self.filtered(&sql, filter, &[&filter.status]).await
    }

    /// Returns a page of messages and, if there are more, the place after which the next page
    /// starts.
    pub(crate) async fn page(
        &self,
        filter: &Filter,
        after: &str,
    ) -> Result<(Vec<Row>, Option<String>), Error> {
        self.page_above(0, filter, after).await
    }

    /// The same for the messages above an id.
    pub(crate) async fn page_above(
        &self,
        id: i64,
        filter: &Filter,
        after: &str,
    ) -> Result<(Vec<Row>, Option<String>), Error> {
        let sql = format!(
            "SELECT m.id, concat_ws('/', e.place, m.id) {FILTER}
               AND $8 IN ('', e.status, e.flag) AND ($11::bigint = 0 OR m.id > $11)
               AND ((e.place, m.id) > (nullif(split_part($9, '/', 1), '')::numeric,
                   nullif(split_part($9, '/', 2), '')::bigint)) IS NOT FALSE
             ORDER BY e.place, m.id LIMIT $10"
        );
        let limit = PAGE as i64 + 1;
        let found = self
            .filtered(&sql, filter, &[&filter.status, &after, &limit, &id])
            .await?;
        let ids: Vec<i64> = found.iter().take(PAGE).map(|row| row.get(0)).collect();
        let next = (found.len() > PAGE).then(|| found[PAGE - 1].get(1));
        Ok((self.stored(&ids).await?, next))
    }

    /// Returns stored messages in the order of their ids here.
    pub(crate) async fn stored(&self, ids: &[i64]) -> Rows {
        let sql = format!("{STORED} WHERE m.id = ANY ($1) ORDER BY array_position($1, m.id)");
        self.query(&sql, &[&ids]).await
    }

    /// Returns the processed messages that have one of these ids. `OFFSET 0` forces a lookup for each name and id.
    pub(crate) async fn processed(&self, ids: &[String]) -> Rows {
        let sql = format!(
            "{NAMES}, claim AS (
                 SELECT c.* FROM owner o
                 CROSS JOIN (SELECT DISTINCT unnest($1::text[])) AS k (id)
                 CROSS JOIN LATERAL (SELECT * FROM inbox_claims c WHERE c.id1 = o.name AND c.id2 = k.id OFFSET 0) AS c)
             {CLAIMED}
             UNION ALL {PACKED}
             ORDER BY time DESC LIMIT 20"
        );
        self.query(&sql, &[&ids]).await
    }

    /// Returns the newest messages that an instance has processed. `inbox_claims` would also look
    /// up the claim of each stored message. In 0.6.0, the table has no column `attributes`.
    pub(crate) async fn processed_in(&self, instance: i64) -> Rows {
        let sql = format!(
            "WITH claim AS (
                 SELECT message_type AS id1, idempotence_id AS id2, created_at AS claimed_at, processed_at,
                     sequence_instance_id, 'sequence' AS kind, to_jsonb(i) -> 'attributes' AS attributes
                 FROM sequential_inbox_idempotence i)
             {CLAIMED} AND c.sequence_instance_id = $1 ORDER BY time DESC LIMIT 50"
        );
        self.query(&sql, &[&instance]).await
    }

    /// Returns all messages of a filter that have one of these states, each with its `target` and what it lacks.
    /// Those that have changed after a time are left out, and from a trial also poison messages.
    pub(crate) async fn targets(
        &self,
        filter: &Filter,
        statuses: &[&str],
        until: &str,
        is_trial: bool,
    ) -> Rows {
        let sql = format!(
            "SELECT concat_ws('/', m.id, extract(epoch FROM m.state_changed_at)) AS target, e.lacks_id, e.lacks_payload
             {FILTER}
               AND e.status = ANY ($8) AND $9 IN ('', e.status, e.flag)
               AND (extract(epoch FROM m.state_changed_at) <= nullif($10, '')::numeric) IS NOT FALSE
               AND NOT ($11 AND e.is_poison)
             ORDER BY m.id"
        );
        self.filtered(
            &sql,
            filter,
            &[&statuses, &filter.status, &until, &is_trial],
        )
        .await
    }

    /// Returns payloads and headers as text, by message id. They are hidden unless somebody has
    /// asked for them.
    pub(crate) async fn payloads(&self, messages: &[Row]) -> Result<HashMap<i64, String>, Error> {
        if !(self.wants_payloads && self.may_read_payloads) {
            return Ok(HashMap::new());
        }
        let ids: Vec<Option<i64>> = messages.iter().map(|row| row.get("id")).collect();
        let rows = self.query(PAYLOADS, &[&ids]).await?;
        let text = |row: &Row| {
            format!(
                "{}\n{}",
                String::from_utf8_lossy(row.get(1)),
                row.get::<_, &str>(2)
            )
        };
        Ok(rows.iter().map(|row| (row.get(0), text(row))).collect())
    }

    /// Prepares an expression for `act`. Its row `t` is a message or an instance.
    pub(crate) async fn prepare(
        &self,
        call: &str,
        is_for_instance: bool,
    ) -> Result<Statement, Error> {
        let (table, version) = match is_for_instance {
            true => ("sequence_instance", "t.state, t.next_position"),
            false => (
                "sequenced_message",
                "extract(epoch FROM t.state_changed_at)",
            ),
        };
        let sql = format!(
            "SELECT {call} FROM {table} t
             WHERE t.id = split_part($1, '/', 1)::bigint AND concat_ws('/', t.id, {version}) = $1"
        );
        self.connection.client.prepare_cached(&sql).await
    }

    /// Runs a prepared call. The target is an id, with the time of a message's last change or the state of
    /// an instance. Returns `None` if that is different now.
    pub(crate) async fn act(
        &self,
        statement: &Statement,
        target: &str,
    ) -> Result<Option<String>, Error> {
        let row = self
            .connection
            .client
            .query_opt(statement, &[&target])
            .await?;
        Ok(row.map(|row| row.get(0)))
    }
}
