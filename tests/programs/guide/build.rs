//! Copies the programs out of the manual, and out of the crate's documentation. The
//! Kafka tests and the benchmark have this build script too, because they run the services of the guides.

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    fs,
    path::{Path, PathBuf},
};

const README: &str = include_str!("../../../README.md");
const ORDERING: &str = include_str!("../../../docs/sequences.md");

const FRONT_PAGE: &str = include_str!("../../../client/README.md");

/// A file, its page, and the heading after which it is the first Rust block.
const PROGRAMS: [(&str, &str, &str); 3] = [
    ("readme_claim.rs", README, "## From Rust"),
    ("readme.rs", README, "## Add order and retries"),
    ("conditions.rs", ORDERING, "## Order by conditions"),
];

/// Each `no_run` program in their rustdoc becomes an expression for its function `example`, in a file such as `inbox-1.rs`.
const SOURCES: [(&str, &str); 4] = [
    ("inbox", include_str!("../../../client/src/inbox.rs")),
    ("call", include_str!("../../../client/src/inbox/call.rs")),
    (
        "install",
        include_str!("../../../client/src/inbox/install.rs"),
    ),
    ("kafka", include_str!("../../../client/src/kafka.rs")),
];

/// The files of each page go into one folder, and with the page's diff into another, such as `rust-bulk`.
const GUIDES: [(&str, &str); 4] = [
    ("rust", include_str!("../../../docs/rust.md")),
    ("python", include_str!("../../../docs/python.md")),
    ("node", include_str!("../../../docs/node.md")),
    ("spring", include_str!("../../../docs/spring.md")),
];

/// The code of each file, by its path.
type Files<'a> = BTreeMap<&'a str, String>;

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    for (file, page, heading) in PROGRAMS {
        let (_, section) = page.split_once(heading).ok_or(heading)?;
        fs::write(out.join(file), rust_blocks(section).next().ok_or(heading)?)?;
    }
    let front_page = String::from_iter(rust_blocks(FRONT_PAGE));
    fs::write(out.join("front_page.rs"), front_page)?;
    let mut blocks = README.split("```");
    let kafka = blocks.find_map(|it| it.strip_prefix("rust,no_run"));
    let kafka = kafka.ok_or("the README's lines for Kafka")?;
    fs::write(out.join("readme_kafka.rs"), format!("{{ {kafka} }}"))?;
    for (name, source) in SOURCES {
        let blocks = source
            .split("```")
            .filter_map(|it| it.strip_prefix("no_run"));
        for (number, block) in (1..).zip(blocks) {
            let expression = format!("{{ {} example }}", code_of_rustdoc(block));
            fs::write(out.join(format!("{name}-{number}.rs")), expression)?;
        }
    }
    for (folder, page) in GUIDES {
        let mut files = Files::new();
        for (file, code) in named_blocks(page) {
            files.entry(file).or_default().push_str(code);
        }
        save(&files, &out.join(folder))?;
        if let Some(diff) = page.split("```").find_map(|it| it.strip_prefix("diff\n")) {
            apply(diff, &mut files)?;
            save(&files, &out.join(format!("{folder}-bulk")))?;
        }
    }
    Ok(())
}

fn rust_blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").filter_map(|it| it.strip_prefix("rust\n"))
}

/// Removes the marks of the comment, and those of hidden lines.
fn code_of_rustdoc(block: &str) -> String {
    let lines = block.split_inclusive('\n');
    let lines = lines.map(|it| it.trim_start_matches([' ', '/', '!']));
    lines.map(|it| it.trim_start_matches("# ")).collect()
}

fn save(files: &Files<'_>, folder: &Path) -> Result<(), Box<dyn Error>> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    for (file, code) in files {
        let path = folder.join(file);
        fs::create_dir_all(path.parent().ok_or(*file)?)?;
        // `include!` refuses a crate's doc comment.
        fs::write(path, code.replace("//!", "//"))?;
    }
    Ok(())
}

/// The diff's first line names the file. Each line with `+` replaces the one with `-` before it.
fn apply(diff: &str, files: &mut Files<'_>) -> Result<(), Box<dyn Error>> {
    let mut changes = diff.trim_end().split("\n-");
    let file = changes.next().and_then(|it| it.strip_prefix("--- "));
    let code = file.and_then(|it| files.get_mut(it)).ok_or(diff)?;
    for change in changes {
        let (old, new) = change.split_once("\n+").ok_or(change)?;
        if code.matches(old).count() != 1 {
            return Err(format!("a guide's service must have this line once: {old}").into());
        }
        *code = code.replace(old, new);
    }
    Ok(())
}

/// Returns the blocks that follow a file's name, as in "Save this as `handler.py`:". A second block
/// continues its file. `scripts/lib/docs.sh` follows the same rule.
fn named_blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    let (texts, blocks) = (page.split("```"), page.split("```").skip(1));
    texts.zip(blocks).step_by(2).filter_map(|(text, block)| {
        let (sentence, file) = text.trim_end().strip_suffix("`:")?.rsplit_once('`')?;
        let names_file = sentence.ends_with(" as ") || sentence.ends_with(" to ");
        names_file.then_some((file, block.split_once('\n')?.1))
    })
}
