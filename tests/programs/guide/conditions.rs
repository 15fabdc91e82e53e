//! The program of `docs/sequences.md`. The Kafka example compiles and tests it, because it needs librdkafka.

include!(concat!(env!("OUT_DIR"), "/conditions.rs"));
