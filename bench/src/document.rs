//! Writes figures into the manual.

use std::fs;

use anyhow::Context;

const PAGES: [&str; 2] = ["docs/performance.md", "bench/README.md"];

/// Writes the result of a benchmark into its place, if a page has one.
pub(crate) fn write(name: &str, figures: &str) -> anyhow::Result<()> {
    for path in PAGES {
        if let Some(page) = insert(&fs::read_to_string(path).context(path)?, name, figures) {
            return Ok(fs::write(path, page)?);
        }
    }
    eprintln!("No page shows {name}.");
    Ok(())
}

/// Replaces what is between the comments `bench NAME` and `end`.
fn insert(page: &str, name: &str, figures: &str) -> Option<String> {
    let (begin, end) = (format!("<!-- bench {name} -->"), "<!-- end -->");
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(end)?;
    Some(format!("{before}{begin}\n{}\n{end}{after}", figures.trim()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_figures_of_one_benchmark_are_replaced() {
        let page = "<!-- bench a -->\n1\n<!-- end -->\n<!-- bench b -->\n2\n<!-- end -->\n";
        assert_eq!(
            super::insert(page, "a", "\n3\n"),
            Some(page.replace('1', "3"))
        );
        assert_eq!(super::insert(page, "b", "3"), Some(page.replace('2', "3")));
        assert_eq!(super::insert(page, "c", "3"), None);
    }
}
