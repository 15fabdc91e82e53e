//! What only the `Consumer` of 0.8.0 and earlier has: borrowed connections, `plain` and `sequence`, sweeps, and
//! handlers for a whole batch.

mod batch;
mod conflicts;
mod drivers;
mod failures;
mod identity;
mod limits;
mod log;
mod lost;
mod order;
mod outages;
mod protocol;
mod sweep;
mod verdicts;

// Importing one of these by mistake must warn, or the lints fail here.
#[expect(deprecated)]
const _: Option<sequential_inbox_client::Consumer> = None;
#[expect(deprecated)]
const _: Option<sequential_inbox_client::Outcome> = None;
