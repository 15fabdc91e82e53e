//! The handlers of `docs/rust.md`, with their tests. `scripts/check/docs-programs.sh` runs them.

mod handler {
    include!(concat!(env!("OUT_DIR"), "/rust/src/handler.rs"));
}

mod bulk_handler {
    include!(concat!(env!("OUT_DIR"), "/rust/src/bulk_handler.rs"));
}
