//! The inbox in a real project: roles, dumps, default privileges, migration tools and tests.

// A test fails by panicking, and so do its helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod lists;
mod reset;
mod rights;
mod schemas;
mod settings;
mod support;
mod tools;
