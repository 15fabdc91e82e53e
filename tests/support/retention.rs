//! Claims of a plain consumer, and rotations of the ring that keeps them.

use postgres::Error;

use crate::inbox::Session;

/// The consumer whose claims the tests make.
pub const CONSUMER: &str = "billing";

/// Calls `inbox_claim` for [`CONSUMER`].
pub fn try_claim(session: &mut Session, message_id: &str) -> Result<bool, Error> {
    let rows = session.query(
        "SELECT inbox_claim($1::text, $2::text)",
        &[&CONSUMER, &message_id],
    )?;
    Ok(rows[0].get(0))
}

/// Does the same, but panics on an error.
#[track_caller]
pub fn claim(session: &mut Session, message_id: &str) -> bool {
    match try_claim(session, message_id) {
        Ok(is_claimed) => is_claimed,
        Err(error) => panic!("inbox_claim({message_id}): {error:?}"),
    }
}

/// Calls `inbox_housekeeping` and returns whether it has rotated the ring.
#[track_caller]
pub fn housekeep(session: &mut Session) -> bool {
    session.value("SELECT rotated FROM inbox_housekeeping()", &[])
}

/// Rotates the ring as if half a retention had passed.
#[track_caller]
pub fn rotate(session: &mut Session) {
    session.run(
        "UPDATE inbox_claim_ring SET sealed_at = sealed_at - interval '7 days',
             oldest_sealed_at = oldest_sealed_at - interval '7 days'",
    );
    assert!(housekeep(session), "the ring is rotated");
}

/// Returns how often the ring has been rotated.
#[track_caller]
pub fn rotations(session: &mut Session) -> i64 {
    session.value("SELECT max(generation) FROM inbox_claim_ring", &[])
}

/// Packs all claims, as if the tables were full.
#[track_caller]
pub fn pack(session: &mut Session) {
    session.run("UPDATE inbox_setting SET value = '0' WHERE name = 'claim_table_size'");
    for _ in 0..12 {
        session.run("SELECT inbox_claim('other', gen_random_uuid())");
        session.run("SELECT inbox_housekeeping()");
    }
}
