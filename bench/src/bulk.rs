//! The rate and the latency of Rust's bulk handler with failures, and with release conditions.

use std::fmt::Write;

use anyhow::Context;

use crate::{
    aged,
    compare::quantile,
    program::{
        Handler,
        Program::{Conditions, Failing, Hinting, Rust, TimedConditions},
    },
    server::Server,
    service::RATE,
    topic::Topic,
    turn::{Since, Stage, p95_cell},
    workload::EXTENSION,
};

const DATABASE: &str = "bulk";

/// No service may finish the backlog within its turn.
const BACKLOG: usize = 500_000;

/// The sequence of the variant `conditions` in ../rust/bulk.rs.
const DECLARE: &str = r#"SELECT inbox_declare_sequence('steps', '14 days', '[
    {"type": "placed"},
    {"type": "paid", "releaseCondition": {"predecessor": "placed"}},
    {"type": "shipped", "releaseCondition": {"predecessor": "paid"}}]')"#;

pub(crate) fn table(server: &Server) -> anyhow::Result<String> {
    aged::create(server, DATABASE, EXTENSION)?.execute(DECLARE)?;
    let stage = Stage::new(server)?;
    let updates = Topic::create(&stage.broker, BACKLOG)?;
    let in_order = Topic::of_orders(&stage.broker, BACKLOG, 0)?;
    let disordered = Topic::of_orders(&stage.broker, BACKLOG, 5)?;
    let rows = [
        ("arrival", Rust, &updates),
        ("one in 1,000 fails", Failing(1000), &updates),
        ("the same, with `about`", Hinting(1000), &updates),
        ("one in 100 fails", Failing(100), &updates),
        ("the same, with `about`", Hinting(100), &updates),
        ("release conditions, in order", Conditions, &in_order),
        ("the same, 5% late and 5% resent", Conditions, &disordered),
    ];
    let begin = |program, topic: &Topic| stage.begin(program, Handler::Bulk, DATABASE, topic);

    // The rows take turns, because the machine's speed varies.
    let mut rates = rows.map(|_| Vec::new());
    for _ in 0..server.rounds.min(3) {
        for ((label, program, topic), rates) in rows.into_iter().zip(&mut rates) {
            let rate = begin(program, topic)?.rate(BACKLOG).context(label)?;
            eprintln!("{label}: {rate:.0} messages/s");
            rates.push(rate);
        }
    }

    let mut text =
        format!("\n| Rust, bulk, extension | messages/s | p95 at {RATE}/s |\n|---|--:|--:|\n");
    for ((label, program, _), mut rates) in rows.into_iter().zip(rates) {
        let mut p95 = String::new();
        if matches!(program, Failing(1000) | Hinting(1000)) {
            let mut topic = Topic::create(&stage.broker, 200)?;
            p95 = p95_cell(begin(program, &topic)?.p95(&mut topic)?);
        }
        writeln!(
            text,
            "| {label} | {:.0} | {p95} |",
            quantile(&mut rates, 0.5)
        )?;
    }
    Ok(text + &latencies_with_conditions(&stage)?)
}

fn latencies_with_conditions(stage: &Stage<'_>) -> anyhow::Result<String> {
    let mut text = format!(
        "\n| release conditions at {RATE}/s | send to commit, median | p95 | poll to commit, median | p95 |\n|---|--:|--:|--:|--:|\n"
    );
    let quantiles = [
        (Since::Send, 0.5),
        (Since::Send, 0.95),
        (Since::Poll, 0.5),
        (Since::Poll, 0.95),
    ];
    for (label, percent) in [("in order", 0), ("5% late", 5)] {
        let mut topic = Topic::for_orders(&stage.broker, percent)?;
        let turn = stage.begin(TimedConditions, Handler::Bulk, DATABASE, &topic)?;
        let cells = turn.latencies(&mut topic, quantiles)?.map(p95_cell);
        writeln!(text, "| {label} | {} |", cells.join(" | "))?;
    }
    Ok(text)
}
