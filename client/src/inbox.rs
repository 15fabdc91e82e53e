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
pub(crate) mod delivery;
pub(crate) mod install;
pub(crate) mod lower;
pub(crate) mod protocol;
pub(crate) mod session;

pub use self::{
    call::{Call, Recorded, Retries},
    install::install,
    lower::{
        Decision, Known, Next, Received, TryClaim, annotate, claim, claim_batch, fail, lookup,
        next, receive, sequence, try_claim, try_receive,
    },
    protocol::{Polled, done, poll, postpone, put, record_failure, take},
};
