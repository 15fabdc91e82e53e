//! The rate of each call for single messages, against a hand-written inbox with the same driver.

use std::fmt::Write;

use anyhow::Context;

use crate::{
    aged,
    compare::{median_ratio, quantile},
    program::{
        Handler,
        Program::{self, ByHand, Go, Variant},
        build_go,
    },
    server::Server,
    topic::Topic,
    turn::{Stage, WARM_UP},
    workload::{EXTENSION, INBOX_SQL, PAYLOAD_BYTES},
};

const HAND: &str = "hand-written";

/// Each driver's rows begin with its hand-written inbox.
const ROWS: [(&str, &str, Program); 10] = [
    ("tokio-postgres", HAND, Variant("tokio-postgres", "by-hand")),
    (
        "tokio-postgres",
        "`Key::process`",
        Variant("tokio-postgres", "key"),
    ),
    (
        "tokio-postgres",
        "the Kafka loop, with deadpool",
        Variant("tokio-postgres", "loop"),
    ),
    ("`postgres`", HAND, Variant("postgres", "by-hand")),
    (
        "`postgres`",
        "`Key::process_sync`",
        Variant("postgres", "key"),
    ),
    ("sqlx", HAND, ByHand),
    ("sqlx", "`Key::process`", Variant("simple", "key")),
    (
        "sqlx",
        "the Kafka loop, in batches of 50",
        Variant("simple", "batches"),
    ),
    ("pgx", HAND, Go("by-hand")),
    ("pgx", "the Go example", Go("example")),
];

/// A backlog has so many records for each second of a turn, which no service may finish. One of large records takes
/// gigabytes, so it has fewer.
const MOST_RATE: usize = 15_000;
const MOST_LARGE_RATE: usize = 4000;

pub(crate) fn with_extension(server: &Server) -> anyhow::Result<String> {
    aged::create(server, "calls_extension", EXTENSION)?;
    table(
        server,
        "extension",
        "calls_extension",
        PAYLOAD_BYTES,
        MOST_RATE,
    )
}

pub(crate) fn with_inbox_sql(server: &Server) -> anyhow::Result<String> {
    aged::create(server, "calls_sql", INBOX_SQL)?;
    table(server, "`inbox.sql`", "calls_sql", PAYLOAD_BYTES, MOST_RATE)
}

pub(crate) fn in_aged_inbox(server: &Server) -> anyhow::Result<String> {
    aged::switch(&mut aged::open(server)?, EXTENSION)?;
    let title = format!("extension, {} million ids", server.ids / 1_000_000);
    table(server, &title, aged::DATABASE, PAYLOAD_BYTES, MOST_RATE)
}

pub(crate) fn with_large_payloads(server: &Server) -> anyhow::Result<String> {
    aged::create(server, "calls_large", EXTENSION)?;
    table(
        server,
        "extension, 100 kB",
        "calls_large",
        100_000,
        MOST_LARGE_RATE,
    )
}

fn table(
    server: &Server,
    title: &str,
    database: &str,
    payload_bytes: usize,
    most_rate: usize,
) -> anyhow::Result<String> {
    build_go()?;
    let stage = Stage::new(server)?;
    let backlog = (most_rate as f64 * (WARM_UP + server.sample).as_secs_f64()) as usize;
    let topic = Topic::with_payloads(&stage.broker, backlog, payload_bytes)?;

    // The rows take turns, because the machine's speed varies.
    let mut rates = ROWS.map(|_| Vec::new());
    for _ in 0..server.rounds.min(3) {
        for ((driver, call, program), rates) in ROWS.into_iter().zip(&mut rates) {
            let turn = stage.begin(program, Handler::Simple, database, &topic);
            let rate = turn.and_then(|it| it.rate(backlog));
            let rate = rate.with_context(|| format!("{driver}, {call}"))?;
            eprintln!("{driver}, {call}: {rate:.0} messages/s");
            rates.push(rate);
        }
    }

    let mut text = format!("\n| {title} | call | messages/s | ratio |\n|---|---|--:|--:|\n");
    let mut by_hand = &rates[0];
    for ((driver, call, _), rates) in ROWS.into_iter().zip(&rates) {
        if call == HAND {
            by_hand = rates;
        }
        let (rate, ratio) = (
            quantile(&mut rates.clone(), 0.5),
            median_ratio(rates, by_hand),
        );
        writeln!(text, "| {driver} | {call} | {rate:.0} | {ratio:.2} |")?;
    }
    Ok(text)
}
