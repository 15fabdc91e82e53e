// The Rust client of sequential_inbox. The module `inbox` is the thin client: the SQL functions as typed calls in your
// own transaction. The consumer is built on it, and is optional: it runs the transactions, the retries and the workers.
//
// Comments cite rules such as W42, which all clients share. They are in the repository's tests/conformance/clients.md.

// The README's programs need all three drivers.
#![cfg_attr(
    any(not(doctest), all(feature = "sqlx", feature = "sync")),
    doc = include_str!("../README.md")
)]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(not(any(feature = "tokio-postgres", feature = "sqlx")))]
compile_error!("enable the feature `tokio-postgres` or `sqlx`");

// What all parts share.
mod deadline;
mod driver;
mod error;
mod message;
mod name;
mod parse;
mod text;
mod verdict;

// Each of the next modules uses only those above it.
pub mod inbox;

mod processing;

mod workers;

pub mod consumer;

#[cfg(feature = "kafka")]
pub mod kafka;

#[cfg(feature = "kafka")]
pub mod cloudevents;

pub use crate::{
    consumer::Inbox,
    driver::{Connection, Driver, Executor},
    error::{Error, HandlerError},
    message::{InstanceNumber, Message, RecordNumber},
    verdict::{Permanent, Postpone},
};
