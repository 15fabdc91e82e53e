//! The rate and the latency of Rust's bulk handler with release conditions.

use std::fmt::Write;

use anyhow::Context;

use crate::{
    aged,
    compare::quantile,
    program::{
        Handler,
        Program::{Conditions, TimedConditions},
    },
    server::Server,
    topic::Topic,
    turn::{Since, Stage, p95_cell},
    workload::EXTENSION,
};

const DATABASE: &str = "conditions";

/// No service may finish the backlog within its turn.
const BACKLOG: usize = 300_000;

/// The sequence of the variant `conditions` in ../rust/bulk.rs.
const DECLARE: &str = r#"SELECT inbox_declare_sequence('steps', '14 days', '[
    {"type": "placed"},
    {"type": "paid", "releaseCondition": {"predecessor": "placed"}},
    {"type": "shipped", "releaseCondition": {"predecessor": "paid"}}]')"#;

/// A label, and the percentage of late messages.
const ROWS: [(&str, u8); 2] = [("in order", 0), ("5% late", 5)];

const LATENCIES: [(Since, f64); 4] = [
    (Since::Send, 0.5),
    (Since::Send, 0.95),
    (Since::Poll, 0.5),
    (Since::Poll, 0.95),
];

const HEAD: &str = "
| Rust, bulk, extension | messages/s | send to commit: median | p95 | poll to commit: median | p95 |
|---|--:|--:|--:|--:|--:|
";

pub(crate) fn table(server: &Server) -> anyhow::Result<String> {
    aged::create(server, DATABASE, EXTENSION)?.execute(DECLARE)?;
    let stage = Stage::new(server)?;
    let begin = |program, topic: &Topic| stage.begin(program, Handler::Bulk, DATABASE, topic);
    let backlogs = ROWS.map(|(_, late)| Topic::of_orders(&stage.broker, BACKLOG, late));
    let backlogs = backlogs.into_iter().collect::<Result<Vec<_>, _>>()?;

    // The rows take turns, because the machine's speed varies.
    let mut rates = ROWS.map(|_| Vec::new());
    for _ in 0..server.rounds.min(3) {
        for (((label, _), topic), rates) in ROWS.into_iter().zip(&backlogs).zip(&mut rates) {
            let rate = begin(Conditions, topic)?.rate(BACKLOG).context(label)?;
            eprintln!("{label}: {rate:.0} messages/s");
            rates.push(rate);
        }
    }

    let mut text = HEAD.to_owned();
    for ((label, late), mut rates) in ROWS.into_iter().zip(rates) {
        let mut topic = Topic::for_orders(&stage.broker, late)?;
        let latencies = begin(TimedConditions, &topic)?.latencies(&mut topic, LATENCIES)?;
        let (rate, cells) = (quantile(&mut rates, 0.5), latencies.map(p95_cell));
        writeln!(text, "| {label} | {rate:.0} | {} |", cells.join(" | "))?;
    }
    Ok(text)
}
