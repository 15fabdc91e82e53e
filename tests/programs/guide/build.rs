//! Copies the programs out of the manual, and out of the crate's documentation. The
//! Kafka example and the benchmark have this build script too, because they run the services of the guides.

use std::{env, error::Error, fs, path::PathBuf};

/// The Rust blocks of each page become one file.
const PROGRAMS: [(&str, &str); 2] = [
    ("readme.rs", include_str!("../../../README.md")),
    ("front_page.rs", include_str!("../../../client/README.md")),
];

/// Each has a `no_run` program in its rustdoc, which becomes an expression for its function `example`.
const SOURCES: [(&str, &str); 3] = [
    ("inbox.rs", include_str!("../../../client/src/inbox.rs")),
    ("call.rs", include_str!("../../../client/src/inbox/call.rs")),
    (
        "install.rs",
        include_str!("../../../client/src/inbox/install.rs"),
    ),
];

/// The files of each page go into one folder.
const GUIDES: [(&str, &str); 4] = [
    ("rust", include_str!("../../../docs/rust.md")),
    ("python", include_str!("../../../docs/python.md")),
    ("node", include_str!("../../../docs/node.md")),
    ("spring", include_str!("../../../docs/spring.md")),
];

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    for (file, page) in PROGRAMS {
        let blocks = page.split("```rust\n").skip(1);
        let code: String = blocks.filter_map(|it| it.split("```").next()).collect();
        fs::write(out.join(file), code)?;
    }
    for (file, source) in SOURCES {
        let block = source.split("```").find_map(|it| it.strip_prefix("no_run"));
        let lines = block.ok_or(file)?.split_inclusive('\n');
        let code = lines.map(|it| it.trim_start_matches([' ', '/', '!', '#']));
        fs::write(
            out.join(file),
            format!("{{ {} example }}", String::from_iter(code)),
        )?;
    }
    for (folder, page) in GUIDES {
        let folder = out.join(folder);
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        for (file, code) in files(page) {
            let path = folder.join(file);
            fs::create_dir_all(path.parent().ok_or(file)?)?;
            fs::write(&path, fs::read_to_string(&path).unwrap_or_default() + code)?;
        }
    }
    Ok(())
}

/// Returns the blocks that follow a file's name, as in "Save this as `handler.py`:". A second block
/// continues its file. `scripts/lib/docs.sh` follows the same rule.
fn files(page: &str) -> impl Iterator<Item = (&str, &str)> {
    let (texts, blocks) = (page.split("```"), page.split("```").skip(1));
    texts.zip(blocks).step_by(2).filter_map(|(text, block)| {
        let (sentence, file) = text.trim_end().strip_suffix("`:")?.rsplit_once('`')?;
        let names_file = sentence.ends_with(" as ") || sentence.ends_with(" to ");
        names_file.then_some((file, block.split_once('\n')?.1))
    })
}
