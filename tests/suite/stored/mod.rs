//! Stored messages: what they cost, that none is lost, and that they keep their order. Each test
//! runs in both editions.

mod collations;
mod cost;
mod ended;
mod fairness;
mod loss;
mod order;
mod outage;
mod polls;
pub mod quiet;
mod retried;
pub mod session;
