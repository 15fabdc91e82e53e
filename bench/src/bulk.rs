//! The rate and the latency of Rust's bulk handler with failures, and with slow messages.

use std::fmt::Write;

use anyhow::Context;

use crate::{
    aged,
    compare::quantile,
    program::{
        Handler,
        Program::{Failing, Hinting, Rust, Slow},
    },
    server::Server,
    service::RATE,
    topic::Topic,
    turn::{Stage, p95_cell},
    workload::EXTENSION,
};

const DATABASE: &str = "bulk";

/// No service may finish the backlog within its turn.
const BACKLOG: usize = 500_000;

pub(crate) fn table(server: &Server) -> anyhow::Result<String> {
    aged::create(server, DATABASE, EXTENSION)?;
    let stage = Stage::new(server)?;
    let updates = Topic::create(&stage.broker, BACKLOG)?;
    let rows = [
        ("arrival", Rust),
        ("one in 1,000 fails", Failing(1000)),
        ("the same, with `about`", Hinting(1000)),
        ("one in 100 fails", Failing(100)),
        ("the same, with `about`", Hinting(100)),
        ("one in 10,000 takes 500 ms", Slow(10_000)),
    ];
    let begin = |program, topic: &Topic| stage.begin(program, Handler::Bulk, DATABASE, topic);

    // The rows take turns, because the machine's speed varies.
    let mut rates = rows.map(|_| Vec::new());
    for _ in 0..server.rounds.min(3) {
        for ((label, program), rates) in rows.into_iter().zip(&mut rates) {
            let rate = begin(program, &updates)?.rate(BACKLOG).context(label)?;
            eprintln!("{label}: {rate:.0} messages/s");
            rates.push(rate);
        }
    }

    let mut text =
        format!("\n| Rust, bulk, extension | messages/s | p95 at {RATE}/s |\n|---|--:|--:|\n");
    for ((label, program), mut rates) in rows.into_iter().zip(rates) {
        let mut p95 = String::new();
        if !matches!(program, Failing(100) | Hinting(100)) {
            let mut topic = Topic::create(&stage.broker, 200)?;
            p95 = p95_cell(begin(program, &topic)?.p95(&mut topic)?);
        }
        writeln!(
            text,
            "| {label} | {:.0} | {p95} |",
            quantile(&mut rates, 0.5)
        )?;
    }
    Ok(text)
}
