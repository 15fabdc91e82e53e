//! What stored messages cost, and how a backlog drains. Each test runs in both editions.

mod cost;
mod fairness;
mod outage;
mod polls;
