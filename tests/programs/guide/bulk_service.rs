//! The service of `docs/rust.md` with its bulk handler. The Kafka example compiles and tests it,
//! because it needs librdkafka.

include!(concat!(env!("OUT_DIR"), "/rust-bulk/src/main.rs"));
