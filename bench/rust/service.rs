//! The Rust services of ../src/guides.rs. Without arguments, this is the service of docs/rust.md as printed. With
//! `single|batches|by-hand CONCURRENCY`, it is a variant with the same handler.

/// The variants are a child of this module, so that they can use the guide's private items.
#[path = "."]
mod guide {
    include!(concat!(env!("OUT_DIR"), "/rust/src/main.rs"));

    mod variants;

    pub(crate) fn run(arguments: &[String]) -> anyhow::Result<()> {
        match arguments {
            [] => main(),
            [way, concurrency] => variants::run(way, concurrency.parse()?),
            _ => anyhow::bail!("expected no arguments, or a way and a concurrency"),
        }
    }
}

fn main() -> anyhow::Result<()> {
    guide::run(&Vec::from_iter(std::env::args().skip(1)))
}
