//! The inbox's functions, for transactions that you open and commit yourself.
//!
//! Each function returns a [`Call`]. Run it on the transaction in which you process the message,
//! and acknowledge the message only after the commit.
//!
//! ```no_run
//! use sequential_inbox_client::{Message, inbox};
//!
//! # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let message = Message::new("order.placed", "evt-7", b"{}");
//! let transaction = client.transaction().await?;
//! if inbox::take("billing", &message).run(&transaction).await? {
//!     transaction.execute("UPDATE account SET balance = balance - 10", &[]).await?;
//!     inbox::done().run(&transaction).await?;
//! }
//! transaction.commit().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | level | functions |
//! |---|---|
//! | the consumer protocol | [`take`], [`done`], [`record_failure`], [`postpone`], [`poll`], [`put`] |
//! | claims | [`claim`], [`try_claim`], [`claim_batch`], [`annotate`], [`lookup`] |
//! | the lower level | [`receive`], [`try_receive`], [`next()`], [`fail`], [`sequence`] |

pub(crate) mod call;
pub(crate) mod lower;
pub(crate) mod protocol;
pub(crate) mod session;

pub use self::{
    call::{Call, Recorded, Retries},
    lower::{
        Decision, Known, Next, Received, TryClaim, annotate, claim, claim_batch, fail, lookup,
        next, receive, sequence, try_claim, try_receive,
    },
    protocol::{Polled, done, poll, postpone, put, record_failure, take},
};
use crate::{
    driver::{CHECK_TRANSACTION, Connection, Driver, Executor},
    error::Error,
};

/// The inbox as an SQL file. It runs in any database, without an extension.
const INSTALL: &str = include_str!("../inbox.sql");

/// Installs the inbox into the current schema, or upgrades it. This is for databases in which you
/// cannot create the extension. Several processes may do this at the same time. An inbox that is newer
/// than this crate stays as it is, so you can call this at every start.
///
/// ```no_run
/// # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
/// sequential_inbox_client::inbox::install(&mut client).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// The role must own the schema's tables or be allowed to create them.
pub async fn install<C, P>(connection: &mut C) -> Result<(), Error>
where
    C: Connection<P>,
{
    install_in(connection.driver(), None).await
}

pub(crate) async fn install_in<D: Driver>(
    connection: &mut D,
    schema: Option<&str>,
) -> Result<(), Error> {
    let mut transaction = connection.begin().await?;
    let set = "SELECT pg_catalog.set_config('inbox_install.' || $1, $2, true)";
    for (name, value) in [("keep_newer", Some("on")), ("schema", schema)] {
        if let Some(value) = value {
            let values = vec![call::text(name), call::text(value)];
            D::handle(&mut transaction)
                .query(set.to_owned(), values)
                .await?;
        }
    }
    D::handle(&mut transaction)
        .query(INSTALL.to_owned(), Vec::new())
        .await?;
    D::commit(transaction, CHECK_TRANSACTION.to_owned()).await
}
