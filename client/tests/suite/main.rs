//! The client against a real server. Everything is tested with tokio-postgres. `drivers` repeats a
//! representative part with the other drivers, with pools and through PgBouncer.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod batch;
mod begin;
mod calls;
mod commit;
mod conflicts;
mod drivers;
mod examples;
mod failures;
mod identity;
mod limits;
mod locks;
mod log;
mod lost;
mod order;
mod outages;
mod protocol;
mod round_trips;
mod setting;
mod sweep;
mod tenant;
mod verdicts;
mod worker;
