//! The SQL of docs/changing.md, and the order of its steps.

use std::sync::LazyLock;

use super::shop::Step;
use crate::slow::months::manual;

static PAGE: LazyLock<String> = LazyLock::new(|| manual("changing.md"));

/// Returns the first code block after these words that readers can see.
pub fn block(after: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(after).expect(after);
    let (_, rest) = rest.split_once("\n\n```").unwrap();
    let (_language, rest) = rest.split_once('\n').unwrap();
    rest.split_once("```").unwrap().0
}

/// Sorts steps by where the page first has their words.
pub fn in_printed_order<const N: usize>(mut steps: [(&str, Step); N]) -> [Step; N] {
    steps.sort_by_key(|(words, _)| PAGE.find(words).expect(words));
    steps.map(|(_, step)| step)
}

/// Returns a block in which a part is replaced.
pub fn adapted(after: &str, part: &str, replacement: &str) -> String {
    let block = block(after);
    assert!(block.contains(part), "{block} lacks {part}");
    block.replace(part, replacement)
}
