//! Stored messages: what they cost, that none is lost, and that they keep their order. Each test
//! runs in both editions.

mod cost;
mod loss;
mod order;
mod outage;
pub mod session;
