//! The rate and the latency of the guides' services, against hand-written inboxes.

use std::{collections::HashMap, fmt::Write};

use anyhow::Context;

use crate::{
    aged, aging,
    compare::{median_ratio, quantile},
    program::{
        Handler::{self, Bulk, Simple},
        Program::{self, ByHand, Failing, Node, Python, Rust, Serial, Variant},
        build_packages,
    },
    server::Server,
    service::RATE,
    topic::Topic,
    turn::{Stage, Turn, p95_cell},
    workload::{EXTENSION, INBOX_SQL},
};

/// No service may finish the backlog within its turn.
const BACKLOG: usize = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Inbox {
    Sql,
    Extension,
    AgedSql,
    AgedExtension,
}
use Inbox::{AgedExtension, AgedSql, Extension, Sql};

impl Inbox {
    fn database_and_edition(self) -> (&'static str, &'static str) {
        match self {
            Sql => ("empty_sql", INBOX_SQL),
            Extension => ("empty_extension", EXTENSION),
            AgedSql => (aged::DATABASE, INBOX_SQL),
            AgedExtension => (aged::DATABASE, EXTENSION),
        }
    }
}

/// The rows of the first table, which also has the p95. A hand-written inbox uses only the tables of its database.
const HEADLINE: [(&str, Program, Inbox); 5] = [
    ("hand-written, empty", ByHand, Sql),
    ("`inbox.sql`, empty", Rust, Sql),
    ("extension, empty", Rust, Extension),
    ("`inbox.sql`, aged", Rust, AgedSql),
    ("extension, aged", Rust, AgedExtension),
];

const OTHERS: [(&str, Program, Inbox); 6] = [
    ("Python, `inbox.sql`", Python, Sql),
    ("Python, extension", Python, Extension),
    ("Node, `inbox.sql`", Node, Sql),
    ("Node, extension", Node, Extension),
    ("Rust, one in 100 fails, `inbox.sql`", Failing(100), Sql),
    ("Rust, one in 100 fails, extension", Failing(100), Extension),
];

type Case = (Program, Handler, Inbox);

const IN_BATCHES: [Case; 2] = [
    (Variant("simple", "batches"), Simple, AgedSql),
    (Variant("simple", "batches"), Simple, AgedExtension),
];

/// A measurement in progress. It prints each figure at once, because all take over twenty minutes.
struct Run<'a> {
    server: &'a Server,
    backlog: Topic,
    stage: Stage<'a>,
    rates: HashMap<Case, Vec<f64>>,
}

impl Run<'_> {
    fn begin(&self, (program, handler, inbox): Case, topic: &Topic) -> anyhow::Result<Turn> {
        let (database, edition) = inbox.database_and_edition();
        aged::switch(&mut self.server.connect_to(database)?, edition)?;
        self.stage.begin(program, handler, database, topic)
    }

    fn measure_rate(&self, case: Case) -> anyhow::Result<f64> {
        let rate = self
            .begin(case, &self.backlog)
            .and_then(|it| it.rate(BACKLOG));
        let rate = rate.with_context(|| format!("{case:?}"))?;
        eprintln!("{case:?}: {rate:.0} messages/s");
        Ok(rate)
    }

    /// The cases take turns, because the machine's speed varies.
    fn measure_round(&mut self) -> anyhow::Result<()> {
        let rows = HEADLINE.into_iter().chain(OTHERS);
        let cases =
            rows.flat_map(|(_, program, inbox)| [Simple, Bulk].map(|it| (program, it, inbox)));
        for case in IN_BATCHES.into_iter().chain(cases) {
            let rate = self.measure_rate(case)?;
            self.rates.entry(case).or_default().push(rate);
        }
        Ok(())
    }

    /// A service that does not reach [`RATE`] in a backlog needs no sample.
    fn measure_p95(&self, case: Case) -> anyhow::Result<String> {
        let mut p95 = None;
        if self.median(case) > RATE as f64 {
            let mut topic = Topic::create(&self.stage.broker, 200)?;
            p95 = self.begin(case, &topic)?.p95(&mut topic)?;
        }
        let cell = p95_cell(p95);
        eprintln!("{case:?}: {cell}");
        Ok(cell)
    }

    fn median(&self, case: Case) -> f64 {
        quantile(&mut self.rates[&case].clone(), 0.5)
    }

    /// The ratio is against the hand-written inbox with the same handler.
    fn rate_cell(&self, case @ (_, handler, _): Case) -> String {
        let ratio = median_ratio(&self.rates[&case], &self.rates[&(ByHand, handler, Sql)]);
        format!("{:.0} ({ratio:.2})", self.median(case))
    }
}

pub(crate) fn tables(server: &Server) -> anyhow::Result<String> {
    let millions = aging::packed(&mut aged::open(server)?)? as f64 / 1e6;
    for (database, edition) in [Sql, Extension].map(Inbox::database_and_edition) {
        aged::create(server, database, edition)?;
    }
    build_packages()?;
    let stage = Stage::new(server)?;
    let backlog = Topic::create(&stage.broker, BACKLOG)?;
    let mut run = Run {
        server,
        backlog,
        stage,
        rates: HashMap::new(),
    };
    let serial = run.measure_rate((Serial, Simple, Extension))?;
    run.measure_round()?;
    let mut latencies = HashMap::new();
    for (_, program, inbox) in HEADLINE {
        for case in [Simple, Bulk].map(|it| (program, it, inbox)) {
            latencies.insert(case, run.measure_p95(case)?);
        }
    }
    (1..server.rounds.min(3)).try_for_each(|_| run.measure_round())?;

    let mut text = format!(
        "
| Rust | simple, messages/s | p95 at {RATE}/s | bulk, messages/s | p95 at {RATE}/s |
|---|--:|--:|--:|--:|
"
    );
    for (label, program, inbox) in HEADLINE {
        write!(text, "| {label} |")?;
        for case in [Simple, Bulk].map(|it| (program, it, inbox)) {
            write!(text, " {} | {} |", run.rate_cell(case), latencies[&case])?;
        }
        writeln!(text)?;
    }
    text += "\n| empty inbox | simple, messages/s | bulk, messages/s |\n|---|--:|--:|\n";
    for (label, program, inbox) in OTHERS {
        let [simple, bulk] = [Simple, Bulk].map(|it| run.rate_cell((program, it, inbox)));
        writeln!(text, "| {label} | {simple} | {bulk} |")?;
    }
    let [sql, extension] = IN_BATCHES.map(|case| run.rate_cell(case));
    Ok(format!(
        "{text}\nThe aged inbox has {millions:.0} million ids. There, with a `batch_size` of 50, the simple Rust service \
         handles {sql} messages a second with `inbox.sql`, and {extension} with the extension. In the empty inbox, without \
         batches and at a `concurrency` of 1, it handles {serial:.0} with the extension.\n"
    ))
}
