//! The API of versions 0.3.0 to 0.8.0, whose consumer gets a connection and a handler with each call.
//!
//! It uses the transactions, failures and workers of the other modules. None of those modules uses this one.

mod batch;
mod calls;
mod claims;
mod consumer;
mod drain;
mod handler;
mod losses;
mod naming;
mod outcome;
mod put;
mod run;
mod settings;
mod sweep;
mod work;

pub use self::{
    consumer::Consumer,
    handler::Handle,
    outcome::{Begun, Outcome, Status, Swept, Work},
};
