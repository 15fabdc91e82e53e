#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(not(any(feature = "tokio-postgres", feature = "sqlx")))]
compile_error!("enable the feature `tokio-postgres` or `sqlx`");

mod begin;
mod consumer;
mod delivery;
mod driver;
mod error;
mod handler;
pub mod inbox;
mod lost;
mod lower;
mod message;
mod outcome;
mod process;
mod protocol;
mod put;
mod run;
mod sweep;
mod worker;

pub use crate::{
    consumer::Consumer,
    driver::{Connection, Driver, Executor},
    error::{Error, HandlerError},
    message::{InstanceNumber, Message, RecordNumber},
    outcome::{Begun, Outcome, Status, Work},
    protocol::Swept,
    run::{Handle, HandlerFuture},
};
