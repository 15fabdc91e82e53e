//! Whether the memory of the guides' services grows with their backlog.

use std::fmt::Write;

use crate::{
    aged,
    program::{Handler, Program, build_packages},
    server::Server,
    topic::Topic,
    turn::Stage,
    workload::INBOX_SQL,
};

const DATABASE: &str = "memory";

pub(crate) fn table(server: &Server) -> anyhow::Result<String> {
    aged::create(server, DATABASE, INBOX_SQL)?;
    build_packages()?;
    let stage = Stage::new(server)?;
    let small = Topic::create(&stage.broker, 100_000)?;
    let large = Topic::create(&stage.broker, 1_000_000)?;
    let mut text =
        "\n| peak memory | backlog of 100,000 | of a million |\n|---|--:|--:|\n".to_owned();
    for program in [Program::Rust, Program::Python, Program::Node] {
        for handler in [Handler::Simple, Handler::Bulk] {
            let peak = |topic| {
                stage
                    .begin(program, handler, DATABASE, topic)?
                    .peak_megabytes()
            };
            let row = format!(
                "{program:?}, {} | {} MB | {} MB",
                handler.name(),
                peak(&small)?,
                peak(&large)?
            );
            eprintln!("{row}");
            writeln!(text, "| {row} |")?;
        }
    }
    Ok(text)
}
