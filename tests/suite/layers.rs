//! The structure of `sql/` that docs/internals.md describes.

use std::{fs, path::Path};

/// Returns the files of the layers from the bottom up, with their code.
fn files() -> Vec<(&'static str, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let code = |file| {
        let text = fs::read_to_string(root.join(file)).unwrap();
        let lines = text.lines().filter_map(|line| line.split("--").next());
        (file, lines.collect::<Vec<_>>().join("\n"))
    };
    let in_layer = |layer| {
        let list = include_str!("../../sql/extension.list").lines();
        list.filter(move |file| file.starts_with(layer))
    };
    let layers = ["sql/base/", "sql/claims/", "sql/ordering/", "sql/api/"];
    let files: Vec<_> = layers.into_iter().flat_map(in_layer).map(code).collect();
    assert!(files.len() > 30);
    files
}

#[test]
fn a_file_only_calls_files_below_it() {
    let files = files();
    for (place, (file, code)) in files.iter().enumerate() {
        for definition in code.split("FUNCTION @extschema@._inbox_").skip(1) {
            let call = format!("._inbox_{}(", definition.split('(').next().unwrap());
            for (below, code) in &files[..place] {
                assert!(!code.contains(&call), "{below} calls {call}) of {file}");
            }
        }
    }
}

#[test]
fn only_the_store_knows_where_a_claim_lives() {
    for (file, code) in files() {
        // The metrics report the size of each table.
        if file.starts_with("sql/ordering/")
            || file.starts_with("sql/api/") && !file.ends_with("/metrics.sql")
        {
            for secret in ["chr(1)", "sequential_inbox_idempotence", "_plain_claim"] {
                assert!(!code.contains(secret), "{file} uses {secret}");
            }
        }
    }
}
