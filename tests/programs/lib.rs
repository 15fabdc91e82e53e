//! The client, under the name that the programs for 0.5.0 to 0.8.0 gave it. Cargo allows a package
//! only one name for each dependency.

extern crate self as sequential_inbox;

pub use sequential_inbox_client::*;

#[path = "0.5.0/rust/src/api.rs"]
pub mod api_of_0_5_0;
