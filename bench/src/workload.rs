//! The databases and the messages that several benchmarks share.

use anyhow::ensure;

use crate::server::{Server, Session};

pub(crate) const BATCH: usize = 100;
pub(crate) const CONTEXTS: usize = 1000;
pub(crate) const PAYLOAD_BYTES: usize = 200;

pub(crate) const EXTENSION: &str = "CREATE EXTENSION sequential_inbox";
pub(crate) const FROM_EXTENSION: &str = include_str!("../../sql/move/from-extension.sql");
pub(crate) const INBOX_SQL: &str = include_str!("../../client/inbox.sql");

/// Each sequence is named after its ordering.
const SET_UP: &str = r#"
CREATE TABLE effect (serial bigserial, context text, number bigint);
SELECT inbox_declare_sequence('arrival', ordering => 'arrival');
SELECT inbox_declare_sequence('position', ordering => 'position');
SELECT inbox_declare_sequence('conditions', messages => '[{"type": "created"},
    {"type": "updated", "releaseCondition": {"predecessor": "created"}},
    {"type": "deleted", "releaseCondition": {"predecessor": "created"}}]');
"#;

/// Creates a database with an edition of the inbox, and connects to it.
pub(crate) fn create(server: &Server, database: &str, edition: &str) -> anyhow::Result<Session> {
    server.cluster.createdb(database)?;
    let mut session = server.connect_to(database)?;
    session.execute(edition)?;
    session.execute(SET_UP)?;
    Ok(session)
}

/// Packs all claims, as a busy inbox does within minutes, and adds two more runs of packed claims.
pub(crate) fn pack(session: &mut Session) -> anyhow::Result<()> {
    session.execute("UPDATE inbox_setting SET value = '0' WHERE name = 'claim_table_size'")?;
    while session.number("SELECT max(generation) FROM inbox_claim_ring")? < 5 {
        session.execute(
            "SELECT inbox_claim_batch('other', array_agg(gen_random_uuid()::text))
             FROM generate_series(1, 10000)",
        )?;
        session.execute("CALL inbox_run_housekeeping()")?;
    }
    Ok(())
}

pub(crate) fn new_id() -> String {
    format!("{:032x}", fastrand::u128(..))
}

/// A figure only counts if each message had one effect, in the order of its context.
pub(crate) fn verify(session: &mut Session, messages: usize) -> anyhow::Result<()> {
    let effects = session.number("SELECT count(*) FROM effect")?;
    ensure!(
        effects == messages as i64,
        "{messages} messages had {effects} effects"
    );
    let misplaced = session.number(
        "SELECT count(*) FROM (
             SELECT number, row_number() OVER (PARTITION BY context ORDER BY serial) AS place
             FROM effect WHERE context IS NOT NULL) AS e
         WHERE number <> place",
    )?;
    ensure!(misplaced == 0, "{misplaced} effects are out of order");
    Ok(())
}
