//! Creates, starts, stops and copies clusters.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{env, iter, thread};

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::guard::Guard;
use crate::server_user::ServerUser;

/// The superuser of every cluster.
pub(crate) const SUPERUSER: &str = "postgres";

/// The database that exists in every new cluster.
const DATABASE: &str = "postgres";

/// The only address that servers listen on.
pub(crate) const HOST: &str = "127.0.0.1";

/// How long a server may take to start, stop, promote or catch up. A busy machine must not fail a
/// test.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The pause between two checks of a state.
pub(crate) const POLL: Duration = Duration::from_millis(10);

/// Variables that would change where clients connect to, or how.
const CLIENT_VARIABLES: [&str; 12] = [
    "PGAPPNAME",
    "PGCLIENTENCODING",
    "PGDATABASE",
    "PGDATA",
    "PGHOST",
    "PGHOSTADDR",
    "PGOPTIONS",
    "PGPASSWORD",
    "PGPORT",
    "PGSERVICE",
    "PGSSLMODE",
    "PGUSER",
];

/// Stops the server and removes the folder. `$1` is pg_ctl, and `$2` the folder. The loop is there
/// because the sessions of a killed server can write for another moment.
const CLEAN_UP: &str = r#"
trap '' INT TERM HUP
while read -r _; do :; done
if [ -e "$2/data/postmaster.pid" ]; then
    "$1" stop -D "$2/data" -m immediate -w -t 30
fi
for _ in 1 2 3 4 5; do
    rm -rf "$2" && break
    sleep 1
done
"#;

/// The settings of a new cluster. Call [`Cluster::builder`].
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Builder {
    pg_config: Option<PathBuf>,
    preload: Vec<String>,
    settings: Vec<(String, String)>,
    initdb_options: Vec<String>,
}

impl Builder {
    /// Uses the installation of this `pg_config`.
    pub fn pg_config(mut self, path: impl Into<PathBuf>) -> Self {
        self.pg_config = Some(path.into());
        self
    }

    /// With `false`, the server is faster, but a crash of the operating system can lose data. A crash of
    /// the server cannot. The default is `true`.
    pub fn fsync(self, on: bool) -> Self {
        self.setting("fsync", if on { "on" } else { "off" })
    }

    /// Adds a library to `shared_preload_libraries`.
    pub fn preload(mut self, library: impl Into<String>) -> Self {
        self.preload.push(library.into());
        self
    }

    /// Sets a parameter in postgresql.conf. The value needs no quotes.
    pub fn setting(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.push((name.into(), value.into()));
        self
    }

    /// Passes an option to initdb.
    pub fn initdb_option(mut self, option: impl Into<String>) -> Self {
        self.initdb_options.push(option.into());
        self
    }

    /// Creates and starts the cluster. Returns when it accepts connections.
    pub fn start(self) -> Result<Cluster> {
        self.init()?.first_start()
    }

    /// Does the same, and copies all data of another cluster with `pg_upgrade`. The other cluster must
    /// be stopped. Its PostgreSQL can be older.
    pub fn start_upgraded_from(self, old: &Cluster) -> Result<Cluster> {
        let new = self.init()?;
        let mut upgrade = new.server_program("pg_upgrade")?;
        upgrade
            .arg("--old-bindir")
            .arg(&old.bindir)
            .arg("--new-bindir")
            .arg(&new.bindir)
            .arg("--old-datadir")
            .arg(old.data_dir())
            .arg("--new-datadir")
            .arg(new.data_dir())
            // pg_upgrade starts both servers, one after the other, on a socket in this folder.
            .arg("--socketdir")
            .arg(&new.folder)
            .args(["--username", SUPERUSER]);
        new.output(&mut upgrade).with_context(|| {
            let logs = "tail -n 30 data/pg_upgrade_output.d/*/log/*";
            let logs = Command::new("sh")
                .args(["-c", logs])
                .current_dir(&new.folder)
                .output();
            logs.map_or_else(
                |error| error.to_string(),
                |it| String::from_utf8_lossy(&it.stdout).into_owned(),
            )
        })?;
        new.first_start()
    }

    /// Creates the data folder with its settings, but without addresses.
    fn init(&self) -> Result<Cluster> {
        let cluster = Cluster::new(bindir(self.pg_config.as_deref())?)?;
        cluster.output(
            cluster
                .server_program("initdb")?
                .arg("--pgdata")
                .arg(cluster.data_dir())
                .args(["--username", SUPERUSER, "--auth=trust"])
                .args(["--encoding=UTF8", "--no-locale", "--no-sync"])
                .args(&self.initdb_options),
        )?;
        cluster.configure("max_connections", "100")?;
        cluster.configure("max_prepared_transactions", "20")?;
        cluster.configure("log_line_prefix", "%m [%p] %q%a ")?;
        cluster.configure("shared_preload_libraries", &self.preload.join(","))?;
        for (name, value) in &self.settings {
            cluster.configure(name, value)?;
        }
        Ok(cluster)
    }
}

/// A PostgreSQL cluster, which may be stopped. Dropping it removes it.
///
/// Methods take `&self`, so one thread can stop a cluster that others use.
#[derive(Debug)]
pub struct Cluster {
    port: u16,
    /// Has the data, the log and the socket.
    folder: PathBuf,
    bindir: PathBuf,
    user: ServerUser,
    postmaster: Mutex<Option<Child>>,
    guard: Guard,
}

impl Cluster {
    /// Returns the default settings: fsync, 100 connections and 20 prepared transactions.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Creates a folder without data.
    fn new(bindir: PathBuf) -> Result<Self> {
        let user = ServerUser::find()?;
        ensure!(
            user.can("-x", &bindir),
            "the user postgres has no access to {}",
            bindir.display()
        );
        let folder = user.new_folder("pg-")?;
        Ok(Self {
            port: 0,
            guard: Guard::start(&user, CLEAN_UP, [&bindir.join("pg_ctl"), &folder])?,
            folder,
            bindir,
            user,
            postmaster: Mutex::default(),
        })
    }

    /// Starts a new cluster on a free port.
    fn first_start(mut self) -> Result<Self> {
        let socket_dir = self.folder.display().to_string();
        self.configure("listen_addresses", HOST)?;
        self.configure("unix_socket_directories", &socket_dir)?;
        self.port = on_free_port(|port| {
            self.configure("port", &port.to_string())?;
            self.start()?;
            Ok(port)
        })?;
        Ok(self)
    }

    /// Returns the address of the server, which is the loopback interface.
    pub fn host(&self) -> &str {
        HOST
    }

    /// Returns the TCP port. It never changes.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the folder of the Unix socket. libpq and tokio-postgres accept it as `host`.
    pub fn socket_dir(&self) -> &Path {
        &self.folder
    }

    /// Returns the data folder.
    pub fn data_dir(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// Returns the path of the server's log.
    pub fn log_path(&self) -> PathBuf {
        self.folder.join("server.log")
    }

    /// Returns a libpq connection string for the database `postgres`.
    pub fn dsn(&self) -> String {
        self.dsn_of(DATABASE)
    }

    /// Returns a libpq connection string for a database, whose name has no quotes.
    pub fn dsn_of(&self, database: &str) -> String {
        format!(
            "host={HOST} port={} user={SUPERUSER} dbname='{database}'",
            self.port
        )
    }

    /// Returns a connection URL for the database `postgres`.
    pub fn url(&self) -> String {
        self.url_of(DATABASE)
    }

    /// Returns a connection URL for a database, whose name has only letters, digits and underscores.
    pub fn url_of(&self, database: &str) -> String {
        format!("postgresql://{SUPERUSER}@{HOST}:{}/{database}", self.port)
    }

    /// Returns a command that connects to the database `postgres` of this cluster, because the PG*
    /// variables are set. Programs of this installation come first.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let own = self.bindir.join(program.as_ref());
        let mut command = match own.is_file() {
            true => Command::new(own),
            false => Command::new(program),
        };
        without_client_variables(&mut command)
            .env("PGHOST", HOST)
            .env("PGPORT", self.port.to_string())
            .env("PGUSER", SUPERUSER)
            .env("PGDATABASE", DATABASE);
        let inherited = env::var_os("PATH").unwrap_or_default();
        let folders = iter::once(self.bindir.clone()).chain(env::split_paths(&inherited));
        // This fails only if the name of the folder contains a colon.
        if let Ok(path) = env::join_paths(folders) {
            command.env("PATH", path);
        }
        command
    }

    /// Runs a client program such as pg_dump. Returns its standard output.
    pub fn run<I, S>(&self, program: &str, arguments: I) -> Result<String>
    where
        I: IntoIterator<Item = S>,
        S: AsRef<OsStr>,
    {
        self.output(self.command(program).args(arguments))
    }

    /// Runs SQL in a database with psql. Returns the rows as text, with `|` between columns. After an
    /// error, the next statements do not run.
    pub fn sql(&self, database: &str, sql: &str) -> Result<String> {
        let options = ["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", database, "-c", sql];
        let output = self.run("psql", options)?;
        Ok(output.trim_end_matches('\n').to_owned())
    }

    /// Creates a database.
    pub fn createdb(&self, database: &str) -> Result<()> {
        self.run("createdb", ["--", database]).map(drop)
    }

    /// Starts a stopped cluster again, on the same port. Does nothing if it runs.
    pub fn start(&self) -> Result<()> {
        let mut postmaster = self.postmaster();
        if let Some(child) = &mut *postmaster
            && child.try_wait()?.is_none()
        {
            return Ok(());
        }
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.launch() {
                Ok(child) => {
                    *postmaster = Some(child);
                    return Ok(());
                }
                // After SIGKILL, the sessions use the shared memory for another moment.
                Err(error)
                    if error.to_string().contains("is still in use")
                        && Instant::now() < deadline => {}
                Err(error) => return Err(error),
            }
            thread::sleep(POLL * 10);
        }
    }

    /// Stops the server with `fast` mode: it rolls back all transactions and writes a checkpoint.
    pub fn stop_fast(&self) -> Result<()> {
        self.stop(Signal::SIGINT)
    }

    /// Stops the server with `immediate` mode. The next start recovers as after a crash.
    pub fn stop_immediate(&self) -> Result<()> {
        self.stop(Signal::SIGQUIT)
    }

    /// Kills the postmaster with SIGKILL.
    pub fn kill_postmaster(&self) -> Result<()> {
        self.stop(Signal::SIGKILL)
    }

    /// Calls [`stop_fast`](Self::stop_fast) and [`start`](Self::start).
    pub fn restart(&self) -> Result<()> {
        self.stop_fast()?;
        self.start()
    }

    /// Creates a physical standby with the same settings. It streams from this cluster and accepts
    /// read-only connections.
    pub fn standby(&self) -> Result<Self> {
        let standby = Self::new(self.bindir.clone())?;
        standby.output(
            standby
                .server_program("pg_basebackup")?
                .args(["--host", HOST, "--port", &self.port.to_string()])
                .args(["--username", SUPERUSER, "--wal-method=stream"])
                .args(["--checkpoint=fast", "--write-recovery-conf", "--no-sync"])
                .arg("--pgdata")
                .arg(standby.data_dir()),
        )?;
        standby.first_start()
    }

    /// Promotes this standby. Returns when it accepts writes.
    pub fn promote(&self) -> Result<()> {
        let mut promote = self.server_program("pg_ctl")?;
        promote.args(["promote", "-w", "-t", "60", "-D"]);
        self.output(promote.arg(self.data_dir())).map(drop)
    }

    /// Returns a command that runs a program as the server's user. The folder is not removed before it
    /// has ended.
    fn server_program(&self, name: &str) -> Result<Command> {
        let mut command = Command::new(self.bindir.join(name));
        without_client_variables(&mut command)
            .current_dir(&self.folder)
            .stdin(self.guard.wait_for()?);
        self.user.apply(&mut command);
        Ok(command)
    }

    /// Runs a program and returns its standard output.
    fn output(&self, command: &mut Command) -> Result<String> {
        let program = command.get_program().to_owned();
        let output = command.output().with_context(|| format!("{program:?}"))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if !output.status.success() {
            let said = text(&output.stderr) + &text(&output.stdout);
            let log = self.log();
            let log = &log[log.floor_char_boundary(log.len().saturating_sub(4096))..];
            bail!("{program:?} ended with {}\n{said}\n{log}", output.status);
        }
        Ok(text(&output.stdout))
    }

    fn log(&self) -> String {
        let log = fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Appends to postgresql.conf.
    fn configure(&self, name: &str, value: &str) -> Result<()> {
        let value = value.replace('\\', "\\\\").replace('\'', "''");
        let mut file = File::options()
            .append(true)
            .open(self.data_dir().join("postgresql.conf"))?;
        Ok(writeln!(file, "{name} = '{value}'")?)
    }

    /// Starts the server and waits until it accepts connections.
    fn launch(&self) -> Result<Child> {
        let before = self.log().len();
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())?;
        // pg_ctl would start a daemon. The end of a child is noticed immediately. In its own process
        // group, Ctrl-C does not stop it.
        let mut child = self
            .server_program("postgres")?
            .arg("-D")
            .arg(self.data_dir())
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("starting postgres")?;
        let deadline = Instant::now() + PATIENCE;
        while !self.is_ready(child.id()) {
            let status = child.try_wait()?;
            if status.is_some() || Instant::now() > deadline {
                child.kill()?;
                child.wait()?;
                bail!(
                    "the server does not start: {status:?}\n{}",
                    &self.log()[before..]
                );
            }
            thread::sleep(POLL);
        }
        Ok(child)
    }

    /// Returns whether the server accepts connections. Like pg_ctl, this reads the PID file, which has
    /// the process id in line 1 and the state in line 8.
    fn is_ready(&self, pid: u32) -> bool {
        let text = fs::read_to_string(self.data_dir().join("postmaster.pid")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        lines.first() == Some(&pid.to_string().as_str()) && lines.get(7) == Some(&"ready")
    }

    fn postmaster(&self) -> MutexGuard<'_, Option<Child>> {
        self.postmaster
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a signal and waits until the server ends. Does nothing if it does not run.
    fn stop(&self, signal: Signal) -> Result<()> {
        let mut postmaster = self.postmaster();
        let Some(mut child) = postmaster.take() else {
            return Ok(());
        };
        kill(Pid::from_raw(child.id().cast_signed()), signal)?;
        let deadline = Instant::now() + PATIENCE;
        while child.try_wait()?.is_none() {
            if Instant::now() > deadline {
                child.kill()?;
                child.wait()?;
                bail!("the server does not stop\n{}", self.log());
            }
            thread::sleep(POLL);
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // If this fails, the guard stops the server.
        if self.stop_immediate().is_ok() {
            // A killed server leaves this file behind. Another process may have its process id now,
            // and the guard must not stop that one.
            let _ = fs::remove_file(self.data_dir().join("postmaster.pid"));
        }
    }
}

/// Returns the folder with the programs of the given `pg_config`, or of the first one that is found.
fn bindir(pg_config: Option<&Path>) -> Result<PathBuf> {
    let named = env::var_os("PG_CONFIG").filter(|path| !path.is_empty());
    let candidates = match pg_config.map(PathBuf::from).or(named.map(PathBuf::from)) {
        Some(path) => vec![path],
        // Debian does not add the server to the `PATH`.
        None => private_pg_config()
            .into_iter()
            .chain(["pg_config", "/usr/lib/postgresql/15/bin/pg_config"].map(PathBuf::from))
            .collect(),
    };
    let bindir_of = |pg_config: &PathBuf| {
        let output = Command::new(pg_config).arg("--bindir").output().ok()?;
        let bindir = PathBuf::from(String::from_utf8(output.stdout).ok()?.trim_end());
        bindir.join("initdb").is_file().then_some(bindir)
    };
    candidates.iter().find_map(bindir_of).ok_or_else(|| {
        anyhow!("no PostgreSQL server belongs to {candidates:?}: install postgresql-15, or set PG_CONFIG")
    })
}

/// Returns the link that `make setup` leaves in the `target` folder of this program.
fn private_pg_config() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    // A test lies deeper than a program. Both have their profile's folder above them.
    let is_profile = |folder: &&Path| folder.ends_with("debug") || folder.ends_with("release");
    let target = program.ancestors().find(is_profile)?.parent()?;
    Some(target.join("setup/pg_config")).filter(|link| link.is_file())
}

fn without_client_variables(command: &mut Command) -> &mut Command {
    for variable in CLIENT_VARIABLES {
        command.env_remove(variable);
    }
    command
}

/// Calls `start` with a port that is free now, and again if another process has taken it in the
/// meantime.
pub(crate) fn on_free_port<T>(start: impl Fn(u16) -> Result<T>) -> Result<T> {
    let mut attempts = 20;
    loop {
        attempts -= 1;
        // Linux uses ports from 32768 for outgoing connections. Lower ports stay free while a cluster is
        // stopped.
        let port = fastrand::u16(20_000..32_000);
        let result = match TcpListener::bind((HOST, port)).map(drop) {
            Ok(()) => start(port),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                Err(anyhow!("Address already in use"))
            }
            Err(error) => Err(error.into()),
        };
        match result {
            Err(error) if attempts > 0 && error.to_string().contains("Address already in use") => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_test_finds_the_postgres_of_make_setup() {
        assert!(super::private_pg_config().is_some(), "run make setup first");
    }
}
