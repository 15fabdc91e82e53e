//! Rules for the console's own code.

use std::{collections::BTreeMap, fs, path::Path, thread};

use inbox_test_support::{inbox::Session, wait_for};

use crate::{Console, shop};

/// Returns the text of each file of this kind in a folder, by its name without the extension.
fn files(folder: &str, extension: &str) -> BTreeMap<String, String> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).unwrap();
    let paths = files.map(|it| it.unwrap().path());
    let paths = paths.filter(|it| it.extension().is_some_and(|it| it == extension));
    let name = |path: &Path| path.file_stem().unwrap().to_str().unwrap().to_owned();
    paths
        .map(|it| (name(&it), fs::read_to_string(it).unwrap()))
        .collect()
}

fn modules() -> BTreeMap<String, String> {
    files("src", "rs")
}

fn queries() -> BTreeMap<String, String> {
    files("src/queries", "sql")
}

fn shared() -> BTreeMap<String, String> {
    files("src/queries/shared", "sql")
}

fn words(source: &str) -> impl Iterator<Item = &str> {
    source.split(|it: char| !it.is_alphanumeric() && it != '_')
}

/// Internal objects and encodings can change in any version. The inbox promises to keep only this one function.
#[test]
fn the_source_names_no_internal_object() {
    for (name, source) in [modules(), queries(), shared()].into_iter().flatten() {
        let internal = words(&source)
            .filter(|it| *it != "_inbox_error_headline")
            .find(|it| it.starts_with("_inbox_") || *it == "chr");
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

/// Follows the recipe in `queries.rs`.
#[test]
fn each_query_runs_as_its_head_says() {
    let (database, shared, mut queries) = (shop(), shared(), queries());
    // It needs the extension, and this database has `inbox.sql`.
    queries.remove("processed_counters").unwrap();
    for (name, sql) in queries {
        let head = |label| sql.lines().find_map(|it| it.strip_prefix(label));
        let follows = head("-- Follows: ").unwrap_or_default().split_whitespace();
        let before: String = follows
            .map(|it| &*shared[it.trim_start_matches("shared/").trim_end_matches(".sql")])
            .collect();
        let example = head("-- Example: ").unwrap_or("EXECUTE q;");
        let script = format!("PREPARE q AS {before}{sql}{example}");
        if let Err(error) = database.observer().batch_execute(&script) {
            panic!("{name}: {error:?}");
        }
    }
}

/// Otherwise, the buttons of a card would act on other messages than it has counted.
#[test]
fn all_queries_group_errors_alike() {
    let (shared, queries) = (shared(), queries());
    let expression = |sql: &str, start: &str, end: &str| -> String {
        let (_, rest) = sql.split_once(start).unwrap();
        rest.split_once(end).unwrap().0.split_whitespace().collect()
    };
    let group = |sql: &str| expression(sql, "left(translate(", ", 200)");
    for name in ["failure_groups", "first_failure"] {
        assert_eq!(group(&queries[name]), group(&shared["messages"]), "{name}");
    }
    let line = |sql: &str| expression(sql, "SELECT coalesce(nullif(regexp_replace(", "''),");
    assert_eq!(line(&queries["first_failure"]), line(&shared["messages"]));
}

#[test]
fn pg_stat_activity_says_which_query_waits() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let mut blocker = Session::new(&database);
    blocker.run("BEGIN; LOCK sequenced_message");
    let waiting = "SELECT min(query) FROM pg_stat_activity
        WHERE wait_event_type = 'Lock' AND datname = current_database()";
    let shown: String = thread::scope(|scope| {
        scope.spawn(|| console.get("/messages/2"));
        let shown = wait_for("the page's query", || database.value(waiting));
        blocker.run("COMMIT");
        shown
    });
    assert_eq!(
        shown.lines().next(),
        queries()["listed_messages"].lines().next()
    );
}
