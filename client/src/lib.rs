#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(not(any(feature = "tokio-postgres", feature = "sqlx")))]
compile_error!("enable the feature `tokio-postgres` or `sqlx`");

mod alarm;
mod batch;
mod consumer;
mod deadline;
mod debts;
mod delivery;
mod drain;
mod driver;
mod error;
mod failure;
mod gate;
mod handler;
pub mod inbox;
mod leased;
mod level;
mod lock;
mod lost;
mod lower;
mod message;
mod outcome;
mod poll;
mod protocol;
mod pulse;
mod put;
mod run;
mod running;
mod session;
mod state;
mod sweep;
mod text;
mod worker;

pub use crate::{
    consumer::Consumer,
    driver::{Connection, Driver, Executor},
    error::{Error, HandlerError},
    handler::{Handle, HandlerFuture},
    message::{InstanceNumber, Message, RecordNumber},
    outcome::{Begun, Outcome, Status, Swept, Work},
};
