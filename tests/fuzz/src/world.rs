//! A database with an inbox, and the sessions that work on it, one step after the other.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage, error::SqlState};

use crate::history::{Call, History, READ_COMMITTED, Step, Timeout};

/// How long to wait for a statement before asking the server what it waits for.
const LOOK: Duration = Duration::from_millis(28);

/// How long a statement may run without waiting for a lock.
const RUN_LIMIT: Duration = Duration::from_secs(60);

/// How long sessions repeat their calls.
const REPEAT_MILLIS: u64 = 500;

/// How long a statement may wait for a lock although it must not.
const WAIT_LIMIT: Duration = Duration::from_secs(5);

/// Sessions that have waited for a lock for longer than `deadlock_timeout` and all timeouts of the
/// inbox. So they get it only when another session goes on.
const WAITING: &str = "SELECT pid FROM pg_locks
    WHERE NOT granted AND waitstart < clock_timestamp() - interval '25 ms'";

const CONTRADICTIONS: &str = "SELECT inbox_check()::text
    UNION ALL SELECT format('%s is an instance of %s', i, coalesce(s::text, 'no sequence'))
    FROM sequence_instance i LEFT JOIN sequence_type s ON s.name = i.name
    WHERE (s.ordering = 'position') IS DISTINCT FROM (i.next_position IS NOT NULL)
    UNION ALL SELECT format('session %s still has an advisory lock', pid) FROM pg_locks
    WHERE locktype = 'advisory' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";

const ANSWERS: &str = "SELECT line, result, xid::text::bigint, called_at, at, pg_xact_commit_timestamp(xid::xid),
    pg_snapshot_xmax(snapshot)::text::bigint, ARRAY(SELECT xip::text::bigint FROM pg_snapshot_xip(snapshot) AS xip)
    FROM fuzz.answer ORDER BY at, number";

/// BEGIN itself sets those of the transaction.
const SETTINGS: &str = "SELECT string_agg(name || ' = ' || setting, E'\\n') FROM pg_settings WHERE NOT name ^@ 'transaction_'";

/// A step that a session has taken.
#[derive(Debug)]
pub struct Line {
    /// The session's number.
    pub session: usize,
    /// The step.
    pub step: Step,
    /// The transaction's isolation level.
    pub level: &'static str,
    /// Whether it had to wait for another session.
    pub has_waited: bool,
    /// How it ended.
    pub end: End,
    /// How many lines there were then. It may have seen the effects of each of them.
    pub ended_after: usize,
    /// The settings that its session has then, but did not have at its start. See [`World::watches_settings`].
    pub changed_settings: Vec<String>,
}

/// How a statement ended.
#[derive(Debug)]
pub enum End {
    /// It did not, because the session was killed.
    Killed,
    /// It did not, although no other session was in its way.
    Hung,
    /// With the result of the call.
    Answer(String),
    /// With an error.
    Error {
        /// The SQLSTATE. Empty if the session was lost.
        code: String,
        /// The message.
        message: String,
        /// For a deadlock: the transactions that waited for each other.
        cycle: Vec<Party>,
    },
}

/// A transaction in a deadlock.
#[derive(Debug, Clone, Default)]
pub struct Party {
    /// Its calls. For a session that repeats calls: those of which it made one.
    pub calls: Vec<Call>,
    /// Whether each call has its own transaction.
    pub repeats: bool,
}

impl End {
    fn from_error(error: &tokio_postgres::Error, parties: &HashMap<String, Party>) -> Self {
        // The detail has a line "Process 1 waits for …; blocked by process 2." for each of them.
        let detail = error.as_db_error().and_then(|it| it.detail());
        let party = |line: &str| parties.get(line.strip_prefix("Process ")?.split(' ').next()?);
        let cycle = detail.unwrap_or_default().lines().filter_map(party);
        Self::Error {
            code: error.code().map_or("", |code| code.code()).to_owned(),
            message: error
                .as_db_error()
                .map_or(error.to_string(), |it| it.message().to_owned()),
            cycle: cycle.cloned().collect(),
        }
    }
}

/// A committed answer of the inbox.
#[derive(Debug)]
pub struct Answer {
    /// The line of the call.
    pub line: usize,
    /// The answer.
    pub result: String,
    /// The transaction.
    pub transaction: i64,
    /// When the inbox was called.
    pub called_at: SystemTime,
    /// When it answered.
    pub at: SystemTime,
    /// When the transaction began to commit. Others can see its effects only after this time.
    pub committed_at: SystemTime,
    /// The isolation level of the transaction.
    level: &'static str,
    /// The transactions whose effects its snapshot does not have: all from this one on, and those that were running.
    next_transaction: i64,
    running: Vec<i64>,
}

impl Answer {
    /// Whether the other call was in the same transaction, or committed before the inbox answered.
    pub fn ends_after(&self, other: &Self) -> bool {
        self.transaction == other.transaction || other.committed_at <= self.at
    }

    /// Whether the other call was in the same transaction, or is part of this call's snapshot.
    pub fn sees(&self, other: &Self) -> bool {
        self.transaction == other.transaction
            || other.transaction < self.next_transaction
                && !self.running.contains(&other.transaction)
    }

    /// Whether the other transaction's effects were visible when the inbox was called.
    pub fn comes_after(&self, other: &Self) -> bool {
        if self.transaction == other.transaction || self.level == READ_COMMITTED {
            self.sees(other)
        } else {
            // The snapshot is older than the call. But at these levels, no call begins while another session commits.
            other.committed_at <= self.called_at
        }
    }
}

struct Session {
    client: Arc<Client>,
    pid: String,
    /// Its settings at its start, a line for each.
    settings: String,
    /// The unfinished statement and its line.
    running: Option<(usize, JoinHandle<Result<String, tokio_postgres::Error>>)>,
    is_waiting: bool,
    /// The isolation level of the open transaction.
    transaction: Option<&'static str>,
    /// The calls of the current transaction.
    calls: Vec<Call>,
}

/// A database and its sessions.
pub struct World {
    /// Whether it reads the settings of a session after each step.
    pub watches_settings: bool,
    config: Config,
    observer: Client,
    /// Looks at the locks while sessions run. It is in another database, because housekeeping postpones a rotation if
    /// it finds an old snapshot in its own.
    lock_observer: Client,
    sessions: Vec<Session>,
    lines: Vec<Line>,
    /// The newest transaction of each process that has called the inbox.
    parties: HashMap<String, Party>,
}

/// Opens a session.
pub async fn connect(config: &Config) -> Result<Client> {
    let (client, connection) = config.connect(NoTls).await.context("no session")?;
    tokio::spawn(connection);
    Ok(client)
}

impl Session {
    async fn open(config: &Config) -> Result<Self> {
        let client = connect(config).await?;
        let pid = first_column(client.simple_query("SELECT pg_backend_pid()").await?);
        Ok(Self {
            settings: first_column(client.simple_query(SETTINGS).await?),
            client: Arc::new(client),
            pid,
            running: None,
            is_waiting: false,
            transaction: None,
            calls: Vec::new(),
        })
    }

    /// Loading a library only adds settings, which is no change. An aborted transaction cannot tell, but its rollback will.
    async fn changed_settings(&self) -> Result<Vec<String>> {
        let now = match self.client.simple_query(SETTINGS).await {
            Err(error) if error.code() == Some(&SqlState::IN_FAILED_SQL_TRANSACTION) => {
                return Ok(Vec::new());
            }
            rows => first_column(rows?),
        };
        let now: HashMap<_, _> = now.lines().filter_map(|it| it.split_once(" = ")).collect();
        let before = self.settings.lines().filter_map(|it| it.split_once(" = "));
        let change = |(name, old)| {
            now.get(name)
                .filter(|new| **new != old)
                .map(|new| format!("{name} = {new}"))
        };
        Ok(before.filter_map(change).collect())
    }

    fn has_declared(&self) -> bool {
        self.calls
            .iter()
            .any(|call| matches!(call, Call::Declare(..)))
    }

    /// Sends the statement of a line.
    fn start(&mut self, line: usize, step: &Step) {
        // A procedure that commits cannot be part of another statement.
        let procedure = (*step == Step::Call(Call::RunHousekeeping)).then(|| step.sql());
        let sql = match step {
            _ if procedure.is_some() => format!("INSERT INTO fuzz.answer (line) VALUES ({line})"),
            Step::Call(call) | Step::Impatient(call, _) => format!(
                "INSERT INTO fuzz.answer (line, result) SELECT {line}, call.* FROM ({}) AS call \
                 RETURNING result",
                call.sql()
            ),
            _ => step.sql(),
        };
        match *step {
            Step::Begin(level) => self.transaction = Some(level),
            Step::Commit | Step::Rollback => self.transaction = None,
            _ => {}
        }
        self.calls.extend(step.call());
        let client = Arc::clone(&self.client);
        let step = *step;
        let statement = async move {
            if let Some(procedure) = procedure {
                client.batch_execute(&procedure).await?;
            }
            match step {
                Step::Impatient(_, timeout) => query_until(timeout, &client, &sql).await,
                _ => client.simple_query(&sql).await.map(first_column),
            }
        };
        self.running = Some((line, tokio::spawn(statement)));
    }
}

/// On a slow machine, `statement_timeout` would also end a call that does not wait. So a lock timeout finds that out first.
async fn query_until(
    timeout: Timeout,
    client: &Client,
    sql: &str,
) -> Result<String, tokio_postgres::Error> {
    let query = async |timeout: Timeout| {
        let sql = format!("{}; {sql}", timeout.sql());
        client.simple_query(&sql).await.map(first_column)
    };
    match query(Timeout::Lock).await {
        Err(error)
            if timeout == Timeout::Statement
                && error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) =>
        {
            query(timeout).await
        }
        end => end,
    }
}

fn first_column(messages: Vec<SimpleQueryMessage>) -> String {
    let rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    rows.collect::<Vec<_>>().join(", ")
}

impl World {
    /// Opens the sessions. The database has the inbox and `setup.sql`.
    pub async fn open(config: Config, sessions: usize) -> Result<Self> {
        let observer = connect(&config).await?;
        let lock_observer = connect(config.clone().dbname("postgres")).await?;
        let mut world = Self {
            watches_settings: false,
            config,
            observer,
            lock_observer,
            sessions: Vec::new(),
            lines: Vec::new(),
            parties: HashMap::new(),
        };
        for _ in 0..sessions {
            world.sessions.push(Session::open(&world.config).await?);
        }
        Ok(world)
    }

    /// Empties the inbox and the list of steps, and replaces sessions whose settings have changed.
    pub async fn reset(&mut self) -> Result<()> {
        if self.lines.iter().any(|it| !it.changed_settings.is_empty()) {
            for session in 0..self.sessions.len() {
                self.kill(session).await?;
            }
        }
        self.lines.clear();
        self.parties.clear();
        self.observer.batch_execute("SELECT fuzz.reset()").await?;
        Ok(())
    }

    /// Removes what deleted rows have left in the tables.
    pub async fn vacuum(&self) -> Result<()> {
        self.observer.batch_execute("VACUUM").await?;
        Ok(())
    }

    /// Returns the steps since the last reset.
    pub fn lines(&self) -> &[Line] {
        &self.lines
    }

    /// Returns the results of committed transactions, in the order of the calls.
    pub async fn answers(&self) -> Result<Vec<Answer>> {
        let rows = self.observer.query(ANSWERS, &[]).await?;
        let answer = |row: &tokio_postgres::Row| {
            let line = row.get::<_, i32>(0) as usize;
            Answer {
                line,
                result: row.get::<_, Option<String>>(1).unwrap_or_default(),
                transaction: row.get(2),
                called_at: row.get(3),
                at: row.get(4),
                committed_at: row.get(5),
                level: self.lines[line].level,
                next_transaction: row.get(6),
                running: row.get(7),
            }
        };
        Ok(rows.iter().map(answer).collect())
    }

    /// How many calls of `inbox_take` the extension's library has answered, and how many SQL has.
    pub async fn takes(&self) -> Result<(i64, i64)> {
        for session in &self.sessions {
            // The second statement is answered after the flush.
            for _ in 0..2 {
                session
                    .client
                    .batch_execute("SELECT pg_stat_force_next_flush()")
                    .await?;
            }
        }
        let row = self
            .observer
            .query_one(include_str!("../../support/takes.sql"), &[])
            .await?;
        Ok((row.get(0), row.get(1)))
    }

    /// Returns the columns of a view, if it exists.
    pub async fn columns(&self, view: &str) -> Result<Vec<String>> {
        let query = "SELECT attname::text FROM pg_attribute WHERE attrelid = to_regclass($1)";
        let rows = self.observer.query(query, &[&view]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Returns these columns of a view, in a form that another database can have, too.
    pub async fn rows(&self, view: &str, columns: &[String]) -> Result<Vec<String>> {
        let query = "SELECT fuzz.comparable_rows($1, $2)";
        let rows = self.observer.query(query, &[&view, &columns]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// The contradictions in the stored state.
    pub async fn check(&self) -> Result<Vec<String>> {
        let rows = self.observer.query(CONTRADICTIONS, &[]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Takes the steps in their order. Those of a session that waits for another one are taken as
    /// soon as it is free. Then rolls back what is still open. Repeated calls come last.
    pub async fn run(&mut self, history: &History) -> Result<()> {
        let (repeated, pending) = history
            .iter()
            .partition(|(_, step)| matches!(step, Step::Repeat(_)));
        self.take_turns(pending).await?;
        self.repeat(repeated).await
    }

    async fn take_turns(&mut self, mut pending: History) -> Result<()> {
        loop {
            let (session, step) = if let Some(next) = self.next_step(&pending) {
                pending.remove(next)
            } else if let Some(idle) =
                self.find(|it| it.running.is_none() && it.transaction.is_some())
            {
                (idle, Step::Rollback)
            } else if let Some(hung) = self.find(|it| it.running.is_some()) {
                if !self.ends_deadlock().await? {
                    self.give_up(hung).await?;
                }
                continue;
            } else {
                return Ok(());
            };
            self.take(session, step).await?;
        }
    }

    /// Makes the calls of all sessions at the same time.
    async fn repeat(&mut self, steps: History) -> Result<()> {
        let first = self.lines.len();
        let ended_after = first + steps.len();
        for (number, session) in self.sessions.iter().enumerate() {
            let own = steps.iter().filter(|it| it.0 == number);
            let party = Party {
                calls: own.filter_map(|it| it.1.call()).collect(),
                repeats: true,
            };
            self.parties.insert(session.pid.clone(), party);
        }
        self.lines
            .extend(steps.into_iter().map(|(session, step)| Line {
                session,
                step,
                level: READ_COMMITTED,
                has_waited: false,
                end: End::Answer(String::new()),
                ended_after,
                changed_settings: Vec::new(),
            }));
        let mut running = Vec::new();
        for (number, session) in self.sessions.iter().enumerate() {
            let lines =
                (first..self.lines.len()).filter(|line| self.lines[*line].session == number);
            let (numbers, calls): (Vec<String>, Vec<String>) = lines
                .filter_map(|line| Some((line.to_string(), self.lines[line].step.call()?.sql())))
                .map(|(line, sql)| {
                    (
                        line,
                        format!("$q$SELECT call::text FROM ({sql}) AS it (call)$q$"),
                    )
                })
                .unzip();
            if calls.is_empty() {
                continue;
            }
            let procedure = format!(
                "CALL fuzz.repeat(ARRAY[{}], ARRAY[{}], '{REPEAT_MILLIS} ms')",
                numbers.join(", "),
                calls.join(", ")
            );
            let client = Arc::clone(&session.client);
            let statements = async move {
                // Sessions that have to wait for the processor must not be taken for a deadlock.
                client.batch_execute("SET deadlock_timeout = '1s'").await?;
                let end = client.simple_query(&procedure).await;
                client.batch_execute("RESET deadlock_timeout").await?;
                end
            };
            running.push((number, tokio::spawn(statements)));
        }
        for (session, statements) in running {
            let Ok(end) = timeout(RUN_LIMIT, statements).await else {
                self.lines[first].end = End::Hung;
                self.kill(session).await?;
                continue;
            };
            if let Err(error) = end? {
                let client = &self.sessions[session].client;
                let line = first_column(client.simple_query("SHOW fuzz.line").await?);
                self.lines[line.parse::<usize>()?].end = End::from_error(&error, &self.parties);
            }
        }
        Ok(())
    }

    /// Calls the inbox in a new transaction, and returns its answer.
    pub async fn call(&mut self, call: Call) -> Result<&str> {
        let line = self.lines.len();
        self.take(0, Step::Call(call)).await?;
        // No other session has a transaction that could end its wait.
        if self.sessions[0].running.is_some() {
            self.give_up(0).await?;
        }
        match &self.lines[line].end {
            End::Answer(answer) => Ok(answer),
            _ => Ok(""),
        }
    }

    fn find(&self, condition: impl Fn(&Session) -> bool) -> Option<usize> {
        self.sessions.iter().position(condition)
    }

    /// The first step that can be taken now: the next one of a session that is free or gets killed.
    fn next_step(&self, pending: &History) -> Option<usize> {
        (0..pending.len()).find(|&index| {
            let (session, step) = pending[index];
            let is_next = pending[..index].iter().all(|(other, _)| *other != session);
            is_next && (self.sessions[session].running.is_none() || step == Step::Kill)
        })
    }

    /// Takes a step, and returns when each session has ended its statement or waits for another.
    async fn take(&mut self, session: usize, step: Step) -> Result<()> {
        let level = self.sessions[session].transaction.unwrap_or(READ_COMMITTED);
        self.lines.push(Line {
            session,
            step,
            level,
            has_waited: false,
            end: End::Killed,
            ended_after: self.lines.len() + 1,
            changed_settings: Vec::new(),
        });
        if step == Step::Kill {
            self.kill(session).await?;
        } else {
            let session = &mut self.sessions[session];
            session.start(self.lines.len() - 1, &step);
            if step.call().is_some() {
                let party = Party {
                    calls: session.calls.clone(),
                    repeats: false,
                };
                self.parties.insert(session.pid.clone(), party);
            }
        }
        self.settle().await
    }

    async fn settle(&mut self) -> Result<()> {
        let start = Instant::now();
        loop {
            for session in 0..self.sessions.len() {
                self.look_at(session).await?;
            }
            if self.find(|it| it.running.is_some()).is_none() {
                return Ok(());
            }
            let waiting = first_column(self.lock_observer.simple_query(WAITING).await?);
            let is_locked_out =
                |session: &Session| waiting.split(", ").any(|pid| pid == session.pid);
            // A new declaration locks out everybody else.
            let may_all_wait = self.find(Session::has_declared).is_some();
            for session in &mut self.sessions {
                if let Some((line, _)) = session.running {
                    let line = &mut self.lines[line];
                    let must_wait = is_locked_out(session);
                    session.is_waiting = must_wait && (may_all_wait || line.step.may_wait());
                    line.has_waited |= must_wait;
                }
            }
            let Some(busy) = self.find(|it| it.running.is_some() && !it.is_waiting) else {
                return Ok(());
            };
            let limit = if is_locked_out(&self.sessions[busy]) {
                WAIT_LIMIT
            } else {
                RUN_LIMIT
            };
            if start.elapsed() > limit {
                self.give_up(busy).await?;
            }
        }
    }

    /// When all sessions wait for each other, returns whether the server ends one of their statements.
    async fn ends_deadlock(&mut self) -> Result<bool> {
        let count = |world: &Self| {
            world
                .sessions
                .iter()
                .filter(|it| it.running.is_some())
                .count()
        };
        let (start, before) = (Instant::now(), count(self));
        while count(self) == before && start.elapsed() < RUN_LIMIT {
            for session in &mut self.sessions {
                session.is_waiting = false;
            }
            self.settle().await?;
        }
        Ok(count(self) < before)
    }

    /// Notes how a session's statement has ended, if it does so soon.
    async fn look_at(&mut self, index: usize) -> Result<()> {
        let session = &mut self.sessions[index];
        let Some((line, statement)) = session.running.as_mut().filter(|_| !session.is_waiting)
        else {
            return Ok(());
        };
        let Ok(end) = timeout(LOOK, statement).await else {
            return Ok(());
        };
        let line = *line;
        session.running = None;
        if session.transaction.is_none() {
            session.calls.clear();
        }
        self.lines[line].ended_after = self.lines.len();
        self.lines[line].end = match end? {
            Ok(answer) => End::Answer(answer),
            Err(error) => End::from_error(&error, &self.parties),
        };
        // After BEGIN, the query would take the snapshot.
        if self.watches_settings && !matches!(self.lines[line].step, Step::Begin(_)) {
            self.lines[line].changed_settings = session.changed_settings().await?;
        }
        Ok(())
    }

    async fn give_up(&mut self, session: usize) -> Result<()> {
        if let Some((line, _)) = self.sessions[session].running {
            self.lines[line].end = End::Hung;
        }
        self.kill(session).await
    }

    /// Kills a session, and opens a new one when it has ended.
    async fn kill(&mut self, session: usize) -> Result<()> {
        let pid = &self.sessions[session].pid;
        let terminate = format!("SELECT pg_terminate_backend({pid})");
        let look_for = format!("SELECT pid FROM pg_stat_activity WHERE pid = {pid}");
        self.observer.simple_query(&terminate).await?;
        while !first_column(self.observer.simple_query(&look_for).await?).is_empty() {
            sleep(Duration::from_millis(1)).await;
        }
        self.sessions[session] = Session::open(&self.config).await?;
        Ok(())
    }
}
