//! Decides which messages run side by side, and starts their tasks. It knows no broker.

#[cfg(any(feature = "kafka", test))]
mod caution;
pub(crate) mod concurrency;
#[cfg(feature = "kafka")]
pub(crate) mod dispatcher;
#[cfg(any(feature = "kafka", test))]
mod queue;
pub(crate) mod runner;
