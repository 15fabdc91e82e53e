//! No part of the crate uses one that comes after it.

use std::{fs, path::Path};

const PARTS: [&str; 6] = [
    "inbox",
    "processing",
    "workers",
    "scheduler",
    "consumer",
    "kafka",
];

/// Returns the place of the part that has this name, or that the crate's root exports this name from.
fn rank(name: &str) -> Option<usize> {
    let part = match name {
        "Inbox" => "consumer",
        "cloudevents" => "kafka",
        _ => name,
    };
    PARTS.iter().position(|&it| it == part)
}

/// Returns the names in all paths that begin with `crate::` or `super::`, apart from those in comments.
fn names_in_paths(source: &str) -> Vec<String> {
    let lines = source.lines().filter(|it| !it.trim().starts_with("//"));
    let code = String::from_iter(lines).replace("super::", "crate::");
    let is_in_name = |it: char| it.is_alphanumeric() || it == '_';
    let mut names = Vec::new();
    for rest in code.split("crate::").skip(1) {
        let mut depth = 0;
        let path = String::from_iter(rest.chars().take_while(|&it| {
            depth += i32::from(it == '{') - i32::from(it == '}');
            depth > 0 || it == ':' || is_in_name(it)
        }));
        names.extend(path.split(|it| !is_in_name(it)).map(String::from));
    }
    names
}

/// Unit tests in files of their own may use the public calls.
fn check(path: &Path, own_rank: usize) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            check(&entry.unwrap().path(), own_rank);
        }
    } else if !path.ends_with("tests.rs") {
        for name in names_in_paths(&fs::read_to_string(path).unwrap()) {
            assert!(rank(&name) <= Some(own_rank), "{path:?} uses {name}");
        }
    }
}

#[test]
fn no_import_runs_against_the_layout() {
    let sample = names_in_paths("use crate::{inbox::Call, workers::{self}}; let consumer = 1;");
    assert_eq!(
        Vec::from_iter(sample.iter().filter_map(|it| rank(it))),
        [0, 2]
    );

    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        if name != "lib" {
            check(&path, rank(name).expect("a file belongs to no part"));
        }
    }
}
