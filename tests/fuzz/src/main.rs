//! Runs the schedule fuzzer. `--help` shows the options.

use std::{process::ExitCode, time::Duration};

use clap::Parser;
use inbox_fuzz::run::{Installation, Options, fuzz};

/// Runs random concurrent histories against sequential_inbox, and prints one that breaks a
/// guarantee.
#[derive(Debug, Parser)]
struct Arguments {
    /// How long to run.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// The seed of the first history. The next one has the next number.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Stop after so many histories.
    #[arg(long)]
    histories: Option<u64>,
    /// Go on after a violation, and print a history for each broken guarantee.
    #[arg(long)]
    keep_going: bool,
    /// "extension", or an SQL file that installs the inbox.
    #[arg(long, default_value = "extension")]
    install: Installation,
    /// Another installation. Runs mostly ordinary traffic on both, and prints a history in which they differ.
    #[arg(long)]
    compare: Option<Installation>,
    /// A server to use. Without it, one is started.
    #[arg(long)]
    dsn: Option<String>,
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    let histories = arguments.histories.unwrap_or(u64::MAX);
    let is_extension = arguments.install == Installation::Extension;
    let summary = fuzz(&Options {
        seeds: arguments.seed..arguments.seed.saturating_add(histories),
        keep_going: arguments.keep_going,
        duration: Duration::from_secs(arguments.seconds),
        install: arguments.install,
        compare: arguments.compare,
        dsn: arguments.dsn,
    })?;
    println!(
        "{} histories with {} steps",
        summary.histories, summary.steps
    );
    if is_extension {
        println!(
            "{} takes were compiled ({}%), {} ran in SQL",
            summary.compiled_takes,
            summary.compiled_percent(),
            summary.forwarded_takes
        );
    }
    for violation in summary.violations.values() {
        println!("{violation}");
    }
    Ok(match summary.violations.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}
