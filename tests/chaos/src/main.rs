//! The chaos test. `--help` shows the options, and README.md explains what it does.

// A test fails by panicking.
#![allow(clippy::unwrap_used)]

mod consumer;
mod keeper;
mod publisher;
mod run;
mod stream;

use std::process::ExitCode;

use clap::Parser;
use tokio::runtime::Runtime;

/// Kills consumers, sessions, servers and commits while messages are processed, and then checks
/// every message.
#[derive(Debug, Parser)]
struct Options {
    /// Decides what is published and what is killed. By default, it is random.
    #[arg(long, default_value_t = fastrand::u64(..1_000_000))]
    seed: u64,
    /// For how many seconds things are killed.
    #[arg(long, default_value_t = 60)]
    duration: u64,
    /// For how many seconds the database is down while messages arrive.
    #[arg(long, default_value_t = 60)]
    outage: u64,
    /// How many consumer processes there are. Each queue needs one.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(3..))]
    consumers: u64,
    /// Lets the consumers process messages without the inbox. Such a run must find violations.
    #[arg(long)]
    without_inbox: bool,
    /// Tests a stream of customers with this many messages instead.
    #[arg(long)]
    stream: Option<usize>,
    /// Runs one of the consumers. The test starts itself with this option.
    #[arg(long, hide = true)]
    queue: Option<String>,
    /// Which functions that consumer uses. Without it, the consumer has no inbox.
    #[arg(long, hide = true)]
    style: Option<consumer::Style>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let runtime = Runtime::new().unwrap();
    let is_good = match (&options.queue, options.stream) {
        (None, None) => run::run(&options, runtime),
        (None, Some(messages)) => stream::run(&options, messages, runtime),
        (Some(queue), _) => {
            let result = runtime.block_on(consumer::consume(queue, options.style));
            result
                .map_err(|error| eprintln!("{queue}: {error}"))
                .is_ok()
        }
    };
    if is_good {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
