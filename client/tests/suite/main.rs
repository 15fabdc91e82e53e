//! The client against a real server. The conformance suite has the rules for `Inbox` and its consumers, and
//! these modules add what it lacks. The attributes mark those that use the old `Consumer`.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod bulk;
mod calls;
mod concurrency;
mod consumer;
mod drivers;
#[allow(deprecated)]
mod ended;
mod examples;
mod failures;
mod key;
mod proxy;
#[allow(deprecated)]
mod round_trips;
#[allow(deprecated)]
mod setting;
mod spoiled;
mod telemetry;
mod tenant;
mod test_pool;
mod workers;

mod slow {
    #[allow(deprecated)]
    mod begin;
    #[allow(deprecated)]
    mod commit;
    mod copy;
    mod interruptions;
    #[allow(deprecated)]
    mod legacy;
    mod log;
    mod outdated;
}
