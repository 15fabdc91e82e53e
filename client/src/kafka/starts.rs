//! Counts in the inbox how often processes have started to read at the same record (K3).

use tokio::time;

use crate::{
    inbox::{claim_batch, deadline::DEADLINE, driver::Nesting, error::Error},
    processing::{connection::Slot, pool::Pool, transaction::store},
    scheduler::runner::Runner,
};

/// So many starts at one record are ordinary. Each leaves a claim.
const ORDINARY_STARTS: usize = 2;

/// The claims are those of a plain consumer, whose name ends like this.
const SUFFIX: &str = ": starts";

/// The inbox's limit for a consumer's name, in bytes.
const LONGEST_NAME: usize = 512;

/// Counts a start at each of the records that these ids name. Returns the indexes of those that have already had
/// their ordinary starts.
pub(super) async fn count_starts<P: Pool>(
    runner: &Runner<P>,
    ids: &[String],
) -> Result<Vec<usize>, Error> {
    // A test runs the same records again on purpose.
    if runner.policy.nesting == Nesting::Savepoint {
        return Ok(Vec::new());
    }
    let own = &runner.policy.name;
    let name = own[..own.floor_char_boundary(LONGEST_NAME - SUFFIX.len())].to_owned() + SUFFIX;
    let connect = || runner.connect();
    let mut slot = Slot::new(&connect);
    let mut repeated = Vec::from_iter(0..ids.len());
    for start in 1..=ORDINARY_STARTS {
        if repeated.is_empty() {
            break;
        }
        let claims = Vec::from_iter(repeated.iter().map(|&it| format!("{} {start}", ids[it])));
        let connecting = time::timeout(DEADLINE, slot.get());
        let connection = connecting.await.map_err(Error::database)??;
        let result = store(
            &runner.policy,
            &runner.shared,
            connection,
            claim_batch(&name, &claims),
        )
        .await;
        let mut are_new = slot.checked(result).await?.into_iter();
        repeated.retain(|_| are_new.next() == Some(false));
    }
    Ok(repeated)
}
