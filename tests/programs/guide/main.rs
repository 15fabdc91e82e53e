//! The program in `docs/rust.md`. `scripts/check/docs-programs.sh` runs it.

include!(concat!(env!("OUT_DIR"), "/program.rs"));
