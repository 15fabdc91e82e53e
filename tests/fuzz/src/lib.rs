//! The fuzzer: runs random transactions in several sessions, and looks for violations.
//!
//! Each history has its own database and runs one step at a time. So the same seed gives the same
//! history. At the end, all open messages are processed. If a history breaks a guarantee, the
//! fuzzer shortens it and prints it as SQL.
//!
//! It can also run histories of mostly ordinary traffic on two installations, and look for differences.

mod compare;
mod finish;
pub mod generate;
pub mod history;
pub mod judge;
pub mod message;
pub mod run;
mod sql;
pub mod world;
