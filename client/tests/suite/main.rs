//! The client against a real server. The conformance suite has the rules for `Inbox` and its consumers, and
//! `consumer`, `ended`, `round_trips` and `telemetry` add what is special in Rust. The other modules test the calls
//! of `inbox` and the old `Consumer`: with tokio-postgres, and in `drivers` also with sqlx and PgBouncer.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod batch;
mod begin;
mod calls;
mod commit;
mod conflicts;
mod consumer;
mod drivers;
mod ended;
mod examples;
mod failures;
mod identity;
mod limits;
mod log;
mod lost;
mod order;
mod outages;
mod protocol;
mod round_trips;
mod setting;
mod sweep;
mod telemetry;
mod tenant;
mod verdicts;
mod worker;
