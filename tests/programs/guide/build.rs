//! Copies the program out of the manual.

use std::{env, error::Error, fs, path::Path};

const PAGE: &str = include_str!("../../../docs/rust.md");

fn main() -> Result<(), Box<dyn Error>> {
    let (_, rest) = PAGE.split_once("```rust\n").ok_or("no program")?;
    let (program, _) = rest.split_once("```").ok_or("no end of the program")?;
    fs::write(Path::new(&env::var("OUT_DIR")?).join("program.rs"), program)?;
    Ok(())
}
