//! The database of the Kafka services, and what its inbox costs after two weeks.
//!
//! Two such inboxes would not fit into memory, so the editions take turns in one.

use std::{fmt::Write, time::Instant};

use anyhow::ensure;

use crate::{
    aging::{self, KNOWN},
    server::{Server, Session},
    workload::{EXTENSION, FROM_EXTENSION, INBOX_SQL},
};

pub(crate) const DATABASE: &str = "aged";

/// The label and the installation of each edition.
pub(crate) const EDITIONS: [(&str, &str); 2] =
    [("`inbox.sql`", INBOX_SQL), ("extension", EXTENSION)];

/// The claim names of the streams, and that of `Key::process`.
const NAMES: [&str; 4] = ["\u{1}batches", "\u{1}orders", "\u{1}single", "plain"];

const UPDATE: &str = "ALTER EXTENSION sequential_inbox UPDATE";

/// The guides' stream and tables. The Spring service shares their table `stock`.
const MIGRATION: &str = include_str!(concat!(env!("OUT_DIR"), "/rust/orders.sql"));

const SET_UP: &str = "
SELECT inbox_declare_sequence('single', ordering => 'arrival');
SELECT inbox_declare_sequence('batches', ordering => 'arrival');
CREATE TABLE public.seen (consumer text, id text, at timestamptz DEFAULT now(), PRIMARY KEY (consumer, id));
CREATE TABLE public.effect (serial bigserial, context text, number bigint);
ALTER TABLE stock SET (fillfactor = 50);
INSERT INTO stock SELECT generate_series(0, 99999), 1000000;
ANALYZE stock;
";

/// Counts the blocks of runs that were not in `shared_buffers`.
const READS: &str =
    "SELECT sum(heap_blks_read + idx_blks_read + toast_blks_read + tidx_blks_read)::bigint
    FROM pg_statio_user_tables WHERE relname ^@ 'inbox_packed_'";

/// Creates the service's database, with an empty inbox.
pub(crate) fn create(
    server: &Server,
    database: &str,
    installation: &str,
) -> anyhow::Result<Session> {
    server.cluster.createdb(database)?;
    let path = format!("ALTER DATABASE {database} SET search_path = inbox, public");
    server.connect()?.execute(&path)?;
    let mut session = server.connect_to(database)?;
    session.execute(&format!("CREATE SCHEMA inbox; {installation}"))?;
    session.execute(&format!(
        "SET LOCAL search_path = public, inbox; {MIGRATION}; {SET_UP}"
    ))?;
    Ok(session)
}

/// Connects to the aged database. The first call creates it.
pub(crate) fn open(server: &Server) -> anyhow::Result<Session> {
    let exists = format!("SELECT count(*) FROM pg_database WHERE datname = '{DATABASE}'");
    if server.connect()?.number(&exists)? == 0 {
        aging::age(
            &mut create(server, DATABASE, EXTENSION)?,
            server.ids,
            &NAMES,
        )?;
    }
    let mut session = server.connect_to(DATABASE)?;
    aging::warm(&mut session)?;
    Ok(session)
}

/// Switches to an edition, unless the inbox has it.
pub(crate) fn switch(session: &mut Session, installation: &str) -> anyhow::Result<()> {
    let has_extension = session
        .value("SELECT count(*) = 1 FROM pg_extension WHERE extname = 'sequential_inbox'")?;
    match (has_extension, installation == EXTENSION) {
        (true, false) => session.execute(&[FROM_EXTENSION, INBOX_SQL].concat())?,
        (false, true) => session.execute(&format!("{EXTENSION} VERSION 'unpackaged'; {UPDATE}"))?,
        _ => {}
    }
    session.execute("SELECT _inbox_write_filter()")
}

/// Forgets the ids of earlier rounds, so that each begins with the same tables.
pub(crate) fn forget_rounds(session: &mut Session) -> anyhow::Result<()> {
    let current = session.number("SELECT generation % 3 FROM inbox_claim_ring")?;
    session.execute(&format!("TRUNCATE seen, inbox_claim_{current}"))
}

/// Takes one edition's half of the ids with this prefix. Returns two cells: the messages a second, and the blocks read for each.
fn take(session: &mut Session, prefix: &str, half: i64, are_new: bool) -> anyhow::Result<String> {
    let reads = |session: &mut Session| {
        session.execute("SELECT pg_stat_force_next_flush()")?;
        session.number(READS)
    };
    let count = KNOWN / 2;
    let (before, begin) = (reads(session)?, Instant::now());
    for first in (1 + half * count..=(half + 1) * count).step_by(50) {
        session.execute("BEGIN")?;
        let is_right: bool = session.value(&format!(
            "SELECT {are_new} = ALL (inbox_take_batch('batches', array_agg('{prefix} ' || n), array_agg(n::text), array_agg(''::bytea)))
             FROM generate_series({first}, {first} + 49) AS n"
        ))?;
        ensure!(is_right, "a wrong answer for a {prefix} id");
        session.execute("SELECT inbox_done(); COMMIT")?;
    }
    let rate = count as f64 / begin.elapsed().as_secs_f64();
    Ok(format!(
        "{rate:.0} | {:.2}",
        (reads(session)? - before) as f64 / count as f64
    ))
}

pub(crate) fn lookups(server: &Server) -> anyhow::Result<String> {
    let session = &mut open(server)?;
    let packed = aging::packed(session)? as f64;
    let mut bytes = |size: &str| {
        let sum = format!(
            "SELECT sum({size})::bigint FROM pg_class WHERE relname ~ '^inbox_packed_[0-9]+$'"
        );
        session.number(&sum).map(|it| it as f64 / packed)
    };
    let disk = bytes("pg_total_relation_size(oid)")?;
    let memory = disk - bytes("pg_relation_size(reltoastrelid)")?;
    let mut text = format!(
        "
With {:.0} million packed ids, each takes {disk:.1} bytes on disk, of which {memory:.1} should stay in memory.

| one connection, batches of 50 | new ids/s | blocks read/id | replayed ids/s | blocks read/id |
|---|--:|--:|--:|--:|
",
        packed / 1e6
    );
    for (half, (label, installation)) in (0..).zip(EDITIONS) {
        switch(session, installation)?;
        let (new, known) = (
            take(session, "new", half, true)?,
            take(session, "known", half, false)?,
        );
        writeln!(text, "| {label} | {new} | {known} |")?;
    }
    let begin = Instant::now();
    ensure!(session.number("SELECT count(*) FROM inbox_check()")? == 0);
    writeln!(
        text,
        "\n`inbox_check()` takes {:.0} s.",
        begin.elapsed().as_secs_f64()
    )?;
    Ok(text)
}
