//! Copies the programs out of the manual, and out of the front page of the crate's documentation.

use std::{env, error::Error, fs, path::Path};

const PAGES: [(&str, &str); 2] = [
    ("program.rs", include_str!("../../../docs/rust.md")),
    ("front_page.rs", include_str!("../../../client/README.md")),
];

fn main() -> Result<(), Box<dyn Error>> {
    for (file, page) in PAGES {
        let blocks = page.split("```rust\n").skip(1);
        let code: String = blocks.filter_map(|it| it.split("```").next()).collect();
        fs::write(Path::new(&env::var("OUT_DIR")?).join(file), code)?;
    }
    Ok(())
}
