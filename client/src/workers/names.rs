//! Refuses a second handler for a consumer's name in this process. A poll returns all due messages of that name, so each
//! handler would get messages that are meant for the other.

use std::{any::TypeId, sync::Arc};

use parking_lot::Mutex;
use tokio::runtime::{self, Handle};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    inbox::{
        call::{Call, read_json},
        deadline::{DEADLINE, within},
        driver::Driver,
        error::Error,
    },
    processing::{policy::Policy, session::Setting, shared::Shared},
};

/// What the types say about a handler and its state. Their values cannot be compared.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HandlerType {
    id: TypeId,
    /// Whether two handlers of this type can differ, for example by their tenant.
    has_values: bool,
}

impl HandlerType {
    pub(crate) fn of<H: 'static>() -> Self {
        Self {
            id: TypeId::of::<H>(),
            has_values: size_of::<H>() > 0,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "another handler, or the same one with another state, already works as the consumer {0:?}, and each would get \
     messages of the other: give each its own name, or clone one consumer"
)]
pub(super) struct NameInUse(String);

/// A call of `work` that has polled, or is about to.
struct Holder {
    /// The database, the schema and the consumer.
    name: [String; 3],
    handler: HandlerType,
    /// Identifies a consumer and its clones.
    shared: Arc<Shared>,
    runtime: runtime::Id,
    stop: CancellationToken,
}

static HOLDERS: Mutex<Vec<Holder>> = Mutex::new(Vec::new());

/// Holds the consumer's name until `stop` is cancelled. Stopping workers poll no more, so another handler can take over.
pub(super) async fn hold<D: Driver>(
    connection: &mut D,
    policy: &Policy,
    shared: &Arc<Shared>,
    handler: HandlerType,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let database = database(connection, policy).await?;
    let ours = Holder {
        name: [database, policy.schema.clone(), policy.name.clone()],
        handler,
        shared: Arc::clone(shared),
        runtime: Handle::current().id(),
        stop: stop.clone(),
    };
    let mut holders = HOLDERS.lock();
    holders.retain(|it| !it.stop.is_cancelled());
    let mut may_differ = false;
    for other in holders.iter().filter(|it| it.name == ours.name) {
        let has_other_values = handler.has_values && !Arc::ptr_eq(&other.shared, shared);
        // A program with a runtime for each thread needs a pool for each, so it cannot clone one consumer.
        if other.handler.id != handler.id || has_other_values && other.runtime == ours.runtime {
            return Err(Error::database(NameInUse(policy.name.clone())));
        }
        may_differ |= has_other_values;
    }
    holders.push(ours);
    drop(holders);
    if may_differ {
        warn!(
            consumer = policy.name,
            "two instances of a handler work under this name, and each can get any message"
        );
    }
    Ok(())
}

/// Identifies the database. The pool cannot, because two pools can lead to one database. Nor can its name alone, because
/// two servers can have a database of the same name.
async fn database<D: Driver>(connection: &mut D, policy: &Policy) -> Result<String, Error> {
    let sql = "SELECT pg_catalog.to_json(pg_catalog.concat_ws(
        ' ', pg_catalog.current_database(), extract(epoch FROM pg_catalog.pg_postmaster_start_time())))::text";
    // The setting makes Pgpool-II send the statement to the primary.
    let call = Call::new(sql, [], read_json).with_settings(&[Setting::LocalCommit]);
    let mut transaction = connection.begin(None, policy.nesting).await?;
    let database = within(DEADLINE, call.run(D::handle(&mut transaction))).await?;
    within(DEADLINE, D::commit(transaction, policy.nesting)).await?;
    Ok(database)
}
