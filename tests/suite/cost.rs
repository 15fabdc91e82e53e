//! Counts the pages and rows that a call reads, and how they grow with what is stored.

use crate::{editions::Edition, quiet::QuietSession, session::Session};

#[derive(Debug, Clone, Copy)]
pub struct Cost {
    pub pages: u64,
    rows: u64,
}

/// Runs a query that must return this many rows. Counts what it and the functions in it read.
#[track_caller]
pub fn measure(session: &mut QuietSession, query: &str, returns: u64) -> Cost {
    let rows_read =
        "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_xact_user_tables";
    session.run("VACUUM sequenced_message, sequence_instance");
    session.run("BEGIN");
    let before = session.number(rows_read);
    let explain = format!("EXPLAIN (ANALYZE, BUFFERS, TIMING OFF, FORMAT JSON) {query}");
    let plans: serde_json::Value = serde_json::from_str(&session.rows(&explain).concat()).unwrap();
    let rows = session.number(rows_read) - before;
    session.run(if query.contains("inbox_take") {
        "SELECT inbox_done(); COMMIT"
    } else {
        "COMMIT"
    });

    let count = |name: &str| plans[0]["Plan"][name].as_f64().unwrap() as u64;
    assert_eq!(count("Actual Rows"), returns, "the rows of {query}");
    let pages = count("Shared Hit Blocks") + count("Shared Read Blocks");
    Cost { pages, rows }
}

/// Does the same for a procedure that commits, which EXPLAIN cannot run. It counts only the pages of tables and indexes.
#[track_caller]
pub fn measure_procedure(session: &mut QuietSession, call: &str, result: &str) -> Cost {
    let total = |session: &mut QuietSession| {
        session.run("SELECT pg_stat_force_next_flush()");
        let pages =
            "SELECT sum(heap_blks_read + heap_blks_hit + coalesce(idx_blks_read + idx_blks_hit, 0))
                     FROM pg_statio_user_tables";
        let rows = "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_user_tables";
        [pages, rows].map(|it| session.number(it))
    };
    session.run("VACUUM sequenced_message, sequence_instance");
    let before = total(session);
    session.expect(call, result);
    let after = total(session);
    let (pages, rows) = (after[0] - before[0], after[1] - before[1]);
    Cost { pages, rows }
}

/// What ten times the size may cost, as a factor. Both leave room for deeper indexes.
#[derive(Debug, Clone, Copy)]
pub enum Growth {
    Constant = 2,
    Linear = 15,
}

/// Runs a scenario with a consumer's name and a size: to warm the session, at `size`, and at ten
/// times `size`.
#[track_caller]
pub fn assert_growth(
    edition: Edition,
    growth: Growth,
    size: u64,
    scenario: impl Fn(&mut QuietSession, &str, u64) -> Cost,
) {
    let mut session = QuietSession::new(edition);
    scenario(&mut session, "warm", 20);
    let small = scenario(&mut session, "small", size);
    let large = scenario(&mut session, "large", 10 * size);
    let limit = |small: u64| growth as u64 * small + 20;
    assert!(
        large.pages <= limit(small.pages) && large.rows <= limit(small.rows),
        "not {growth:?}: {small:?} at {size}, and {large:?} at ten times that"
    );
}

#[derive(Debug, Clone, Copy)]
pub enum Ordering {
    Plain,
    Arrival,
    Position,
    /// Position ordering with a type that completes a context.
    Final,
    /// Messages of one type, which waits for nothing.
    Conditions,
}

impl Ordering {
    pub fn declare(self, session: &mut Session, name: &str) {
        let arguments = match self {
            Self::Plain => return,
            Self::Arrival => "ordering => 'arrival'".to_owned(),
            Self::Position => "ordering => 'position'".to_owned(),
            Self::Final => format!(
                r#"ordering => 'position',
                   messages => '[{{"type": "{name}.step"}}, {{"type": "{name}.end", "final": true}}]'"#
            ),
            Self::Conditions => {
                format!(r#"messages => '[{{"type": "{name}.step"}}, {{"type": "{name}.end"}}]'"#)
            }
        };
        session.run(&format!(
            "SELECT inbox_declare_sequence('{name}', {arguments})"
        ));
    }

    /// Returns a query that passes the messages `first` to `last` to a batch function, and has a row
    /// for each true. Message 1 starts a context, and each context has `per_context` messages.
    pub fn batch(self, verb: &str, name: &str, first: u64, last: u64, per_context: u64) -> String {
        let context = match self {
            Self::Plain => "NULL::text".to_owned(),
            _ => format!("'c' || (n - 1) / {per_context}"),
        };
        format!(
            "SELECT FROM unnest((
                 SELECT inbox_{verb}_batch('{name}', array_agg('m' || n), array_agg({context}),
                     array_agg('x'::bytea), array_agg('{name}.step'::text),
                     array_agg(1 + (n - 1) % {per_context}::bigint))
                 FROM generate_series({first}, {last}) AS n)) AS result
             WHERE result"
        )
    }
}

/// As `per_context`, it puts all messages into the context `c0`.
pub const ALL: u64 = 1_000_000;
