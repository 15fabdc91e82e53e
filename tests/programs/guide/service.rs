//! The service of `docs/rust.md`. The Kafka example compiles and tests it, because it needs librdkafka.

include!(concat!(env!("OUT_DIR"), "/rust/src/main.rs"));
