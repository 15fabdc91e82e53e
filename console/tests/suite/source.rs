//! Rules for the console's own code.

use std::{collections::BTreeMap, fs, path::Path};

/// Returns the text of each module by its name.
fn modules() -> BTreeMap<String, String> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap();
    let paths = files.map(|it| it.unwrap().path());
    let paths = paths.filter(|it| it.extension().is_some_and(|it| it == "rs"));
    let name = |path: &Path| path.file_stem().unwrap().to_str().unwrap().to_owned();
    paths
        .map(|it| (name(&it), fs::read_to_string(it).unwrap()))
        .collect()
}

fn words(source: &str) -> impl Iterator<Item = &str> {
    source.split(|it: char| !it.is_alphanumeric() && it != '_')
}

/// Internal objects and encodings can change in any version.
#[test]
fn the_source_names_no_internal_object() {
    for (name, source) in modules() {
        let internal = words(&source).find(|it| it.starts_with("_inbox_") || *it == "chr");
        assert_eq!(internal, None, "{name}");
    }
}

fn imports(source: &str, module: &str) -> bool {
    let mut statements = source.split("use crate::").skip(1);
    statements.any(|it| words(it.split(';').next().unwrap()).any(|word| word == module))
}

#[test]
fn no_modules_import_each_other() {
    let mut left = modules();
    let is_leaf = |source: &str, left: &BTreeMap<String, String>| {
        !left.keys().any(|module| imports(source, module))
    };
    while let Some((leaf, _)) = left.iter().find(|(_, source)| is_leaf(source, &left)) {
        left.remove(&leaf.clone());
    }
    assert!(left.is_empty(), "a cycle is among {:?}", left.keys());
}
