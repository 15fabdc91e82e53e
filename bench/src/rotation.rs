//! Deleting expired claims: a rotation of the claim ring against DELETE.

use std::time::Instant;

use crate::{
    compare::Comparison,
    server::{Server, Session},
};

pub(crate) fn expired_claims(server: &Server) -> anyhow::Result<String> {
    // In the shared database, the streams of other benchmarks would keep the ring from rotating.
    let server = &Server::start(server.is_quick, Vec::new(), server.duration)?;
    server.store_claims()?;
    let mut session = server.connect()?;
    session.execute("CREATE TABLE expired (LIKE inbox_claim_0 INCLUDING ALL)")?;
    let ids = server.stored_ids(1_000_000);
    let fill = |session: &mut Session, table: &str| {
        session.execute(&format!(
            "TRUNCATE {table};
             INSERT INTO {table} (consumer, message_id, claimed_at)
             SELECT 'expired', id, now() - interval '1 day' FROM {ids}"
        ))?;
        session.settle()
    };
    let mut rotating = server.connect()?;
    let mut rotate = || {
        let next = rotating.number("SELECT (max(generation) + 1) % 3 FROM inbox_claim_ring")?;
        fill(&mut rotating, &format!("inbox_claim_{next}"))?;
        rotating.rotate()
    };
    let mut delete = || {
        fill(&mut session, "expired")?;
        let begin = Instant::now();
        session.execute("DELETE FROM expired WHERE claimed_at < now() - interval '1 hour'")?;
        Ok(begin.elapsed().as_secs_f64() * 1e3)
    };
    let comparison = Comparison {
        inbox: "deleting a million expired claims with `inbox_housekeeping`",
        other: "`DELETE`",
        clients: 1,
        unit: "ms",
    };
    comparison.run(server, [&mut rotate, &mut delete])
}
