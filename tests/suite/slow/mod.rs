//! The tests that take too long for `make test`.

mod batches;
mod budgets;
mod herd;
mod history;
mod install;
mod limits;
mod lookups;
mod metrics;
mod months;
mod operation;
mod packing;
mod replication;
mod retention;
mod shapes;
mod standby;
mod statistics;
mod stored;
mod versions;
mod worker;
