//! The program of `docs/sequences.md`. `rustdoc.rs` runs it.

include!(concat!(env!("OUT_DIR"), "/conditions.rs"));
