//! `make bench`: compares the speed of the inbox with hand-written SQL, on a throwaway server that
//! waits for the disk at each commit.

mod aged;
mod aging;
mod bulk;
mod calls;
mod compare;
mod conditions;
mod document;
mod growth;
mod guides;
mod kafka;
mod memory;
mod program;
mod queue;
mod server;
mod service;
mod single;
mod sustained;
mod topic;
mod turn;
mod workload;

use std::thread;

use anyhow::{Context, ensure};
use clap::Parser;

use crate::server::Server;

/// Compares the speed of sequential_inbox with hand-written SQL.
#[derive(Debug, Parser)]
struct Options {
    /// Run only these benchmarks, for example single,guides
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    only: Vec<String>,

    /// How many million claims are stored for the benchmark `growth`. 100 take half an hour and 30 GB
    #[arg(long, value_delimiter = ',', default_values_t = [1, 10])]
    millions: Vec<i64>,

    /// How many million ids the aged inbox has. Two weeks at 1,400 a second are 1700, which need 50 GB of disk and 10 of memory
    #[arg(long, value_name = "MILLIONS", default_value_t = 100, value_parser = clap::value_parser!(i64).range(1..=100_000))]
    aged: i64,

    /// How long the benchmark `sustained` runs in each edition
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = clap::value_parser!(u64).range(6..=86_400))]
    duration: u64,

    /// The most rounds in which the sides take turns. The benchmarks with Kafka have at most 3
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,

    /// How long `calls` and `guides` time a service in a backlog
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10))]
    sample: u64,

    /// Check that everything runs. The figures mean little
    #[arg(long)]
    quick: bool,

    /// Write the figures into docs/performance.md and bench/README.md
    #[arg(long, conflicts_with = "quick")]
    document: bool,
}

/// Returns its figures in Markdown.
type Benchmark = fn(&Server) -> anyhow::Result<String>;

/// Each gets a new server, which has no autovacuum or checkpoint left over from the one before.
const SEPARATE: [(&str, Benchmark); 4] = [
    ("single", single::table),
    ("queue", queue::table),
    ("memory", memory::table),
    ("growth", growth::many_claims),
];

/// These share a server, so that the inbox is aged once. The last one changes its runs.
const AGED: [(&str, Benchmark); 10] = [
    ("aged", aged::lookups),
    ("calls/extension", calls::with_extension),
    ("calls/sql", calls::with_inbox_sql),
    ("calls/aged", calls::in_aged_inbox),
    ("calls/large", calls::with_large_payloads),
    ("guides", guides::tables),
    ("guides/bulk", bulk::table),
    ("guides/conditions", conditions::table),
    ("kafka", kafka::tables),
    ("sustained", sustained::table),
];

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let names = Vec::from_iter(SEPARATE.iter().chain(&AGED).map(|(name, _)| *name));
    let chosen = Vec::from_iter(options.only.iter().map(String::as_str));
    let whole = |name: &'static str| name.split_once('/').map_or(name, |it| it.0);
    ensure!(
        chosen
            .iter()
            .all(|name| names.iter().any(|it| [*it, whole(it)].contains(name))),
        "choose from: {}",
        names.join(", ")
    );
    let is_chosen = |(name, _): &&(&'static str, Benchmark)| {
        chosen.is_empty() || chosen.contains(name) || chosen.contains(&whole(name))
    };
    let measure = |server: &Server, (name, run): &(&'static str, Benchmark)| {
        let figures = run(server).context(*name)?;
        print!("{figures}");
        if options.document {
            document::write(name, &figures)?;
        }
        anyhow::Ok(())
    };

    let shared = Server::start(&options, true)?;
    measure(&shared, &("machine", environment))?;
    for benchmark in SEPARATE.iter().filter(is_chosen) {
        measure(&Server::start(&options, false)?, benchmark)?;
    }
    AGED.iter()
        .filter(is_chosen)
        .try_for_each(|benchmark| measure(&shared, benchmark))
}

fn environment(server: &Server) -> anyhow::Result<String> {
    let version = server.cluster.sql("postgres", "SHOW server_version")?;
    Ok(format!(
        "Measured with `make bench`: PostgreSQL {}, {} processors.\n",
        version.split(' ').next().unwrap_or_default(),
        thread::available_parallelism()?,
    ))
}
