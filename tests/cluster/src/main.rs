//! `throwaway-cluster run -- CMD ARGS…` runs a command with a new PostgreSQL cluster.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode};
use std::{io, thread};

use clap::{Parser, Subcommand};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use throwaway_cluster::Cluster;

/// Throwaway PostgreSQL clusters.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Starts a cluster, runs a command with PGHOST, PGPORT, PGUSER and PGDATABASE, and removes the
    /// cluster
    ///
    /// Returns the exit code of the command, 125 if the cluster does not start, or 127 if the command
    /// does not start. PG_CONFIG names the installation. The default is the private one of
    /// `make setup`, and then the pg_config in the PATH.
    Run {
        /// Put a library into shared_preload_libraries
        #[arg(
            long,
            value_name = "LIBRARY",
            num_args = 0..=1,
            require_equals = true,
            default_missing_value = "sequential_inbox"
        )]
        preload: Vec<String>,

        /// Set a parameter of postgresql.conf
        #[arg(long, value_name = "NAME=VALUE", value_parser = parse_setting)]
        conf: Vec<(String, String)>,

        /// Switch fsync off, which is faster and safe unless the operating system crashes
        #[arg(long)]
        no_fsync: bool,

        /// The command and its arguments
        #[arg(last = true, required = true, value_name = "CMD")]
        command: Vec<String>,
    },
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

fn main() -> ExitCode {
    let Action::Run {
        preload,
        conf,
        no_fsync,
        command,
    } = Arguments::parse().action;
    let mut builder = Cluster::builder().fsync(!no_fsync);
    for library in preload {
        builder = builder.preload(library);
    }
    for (name, value) in conf {
        builder = builder.setting(name, value);
    }
    let cluster = match builder.start() {
        Ok(cluster) => cluster,
        Err(error) => {
            eprintln!("throwaway-cluster: {error:#}");
            return ExitCode::from(125);
        }
    };
    match run(cluster.command(&command[0]).args(&command[1..])) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("throwaway-cluster: cannot run {}: {error}", command[0]);
            ExitCode::from(127)
        }
    }
}

/// Runs a command, and passes signals on to it. Returns the exit code that a shell would return.
fn run(command: &mut Command) -> io::Result<u8> {
    let mut child = command.spawn()?;
    let pid = Pid::from_raw(child.id().cast_signed());
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    thread::spawn(move || {
        for signal in signals.forever() {
            // This fails only if the command has just ended.
            let _ = Signal::try_from(signal).and_then(|signal| kill(pid, signal));
        }
    });
    let status = child.wait()?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| code.try_into().ok()).unwrap_or(1))
}
