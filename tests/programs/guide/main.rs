//! The program of `README.md`. `scripts/check/docs-programs.sh` runs it.

include!(concat!(env!("OUT_DIR"), "/readme.rs"));
