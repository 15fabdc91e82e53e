//! A TCP proxy before a PostgreSQL server on this machine.
//!
//! | start it with | what it does to the traffic |
//! |---|---|
//! | [`Proxy::cutting`] | closes connections at COMMIT |
//! | [`Proxy::delaying`] | delays each request, as a network does |
//! | [`Meter::start`] | counts it, holds an answer back, and garbles a request |
//! | [`Silencer::start`] | lets connections fall silent |
//!
//! `relay.rs` moves the bytes for all four, and each of the other modules is a `Filter` for it.

mod cut;
mod delay;
mod meter;
mod relay;
mod silence;

pub use self::{
    cut::Cut,
    meter::{Held, Meter, Traffic},
    relay::Proxy,
    silence::Silencer,
};
