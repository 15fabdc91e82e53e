//! Stores a message for the workers (W16, W29).

use std::time::{Duration, Instant};

use super::{
    connection::{Connected, Slot},
    failure::{Failure, may_be_invalid},
    outcome::Outcome,
    policy::Policy,
    shared::Shared,
    telemetry::log_failure,
    transaction::store,
};
use crate::inbox::{delivery::Delivery, driver::Driver, error::Error, protocol::put_of};

const MOST_REPEATS: u32 = 20;
const LONGEST_REPEATING: Duration = Duration::from_secs(30);

/// A read-only server gets fewer repeats, because new connections may be read-only too.
const MOST_READ_ONLY_REPEATS: u32 = 4;

/// Stores a message. If the pool's connection is dead, does not answer or leads to a demoted primary, it tries again on
/// another one. That is safe, because `inbox_put` deduplicates. Returns whether the message was new and valid.
pub(crate) async fn put<'r, D: Driver, G: Future<Output = Connected<'r, D>>>(
    policy: &Policy,
    shared: &Shared,
    slot: &mut Slot<'r, D, G>,
    delivery: &Delivery<'_, '_>,
) -> Result<bool, Error> {
    let (start, mut failures, mut refusals) = (Instant::now(), 0, 0);
    loop {
        let result = match slot.get().await {
            Ok(connection) => put_on(policy, shared, connection, delivery).await,
            Err(error) if error.is_silent() => Err(error),
            Err(error) => return Err(error),
        };
        let error = match slot.checked(result).await {
            Ok(is_new) => return Ok(is_new),
            Err(error) => error,
        };
        failures += 1;
        refusals += u32::from(error.is_read_only());
        let is_over = failures > MOST_REPEATS
            || refusals > MOST_READ_ONLY_REPEATS
            || start.elapsed() > LONGEST_REPEATING;
        if is_over || !error.needs_new_connection() {
            return Err(error);
        }
    }
}

async fn put_on<D: Driver>(
    policy: &Policy,
    shared: &Shared,
    connection: &mut D,
    delivery: &Delivery<'_, '_>,
) -> Result<bool, Error> {
    match store(policy, shared, connection, put_of(&policy.name, delivery)).await {
        Err(error) if may_be_invalid(&error) => {
            keep_invalid(policy, shared, connection, delivery, &error)
                .await
                .map(|_| false)
        }
        result => result,
    }
}

/// Makes a dead letter of a message that `inbox_put` has refused, because no redelivery can help.
async fn keep_invalid<D: Driver>(
    policy: &Policy,
    shared: &Shared,
    connection: &mut D,
    delivery: &Delivery<'_, '_>,
    error: &Error,
) -> Result<Outcome, Error> {
    let failure = Failure {
        sqlstate: error.sqlstate().map(str::to_owned),
        ..Failure::new(&error.to_string())
    };
    let result = failure.record(policy, shared, connection, delivery).await;
    log_failure(policy, delivery, &failure, result.as_ref());
    result
}
