//! The client against a real server. The conformance suite has the rules for `Inbox` and its consumers, and
//! these modules add what it lacks.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod bulk;
mod calls;
mod concurrency;
mod consumer;
mod drivers;
mod ended;
mod envelope;
mod examples;
mod failures;
mod key;
mod layout;
mod pipelined;
mod process;
mod proxy;
mod round_trips;
mod setting;
mod spoiled;
mod telemetry;
mod tenant;
mod test_pool;
mod workers;

mod slow {
    pub mod commit;
    mod copy;
    mod interruptions;
    mod log;
    mod login;
    mod outdated;
    mod thin;
}
