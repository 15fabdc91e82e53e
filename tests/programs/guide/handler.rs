//! The handler of `docs/rust.md`, with its test. `scripts/check/docs-programs.sh` runs it.

mod handler {
    include!(concat!(env!("OUT_DIR"), "/rust/src/handler.rs"));
}
