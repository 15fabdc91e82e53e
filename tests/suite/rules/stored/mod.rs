//! No stored message is lost, and they keep their order. Each test runs in both editions.

mod collations;
mod ended;
mod interrupted;
mod loss;
mod order;
mod retried;
mod retry_all;
