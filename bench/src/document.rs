//! Writes figures and the chart into the manual.

use std::{fmt::Write, fs};

use anyhow::Context;

const PAGE: &str = "docs/performance.md";
const CHART: &str = "docs/images/network.svg";

/// Writes the result of a benchmark into its place, if the page has one.
pub(crate) fn write(name: &str, figures: &str) -> anyhow::Result<()> {
    match insert(&fs::read_to_string(PAGE).context(PAGE)?, name, figures) {
        Some(page) => fs::write(PAGE, page)?,
        None => eprintln!("{PAGE} does not show {name}."),
    }
    if name == "network" {
        fs::write(CHART, chart(figures)?).context(CHART)?;
    }
    Ok(())
}

/// Replaces what is between the comments `bench NAME` and `end`.
fn insert(page: &str, name: &str, figures: &str) -> Option<String> {
    let (begin, end) = (format!("<!-- bench {name} -->"), "<!-- end -->");
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(end)?;
    Some(format!("{before}{begin}\n{}\n{end}{after}", figures.trim()))
}

/// Draws the first two columns of a table as bars. The first row is the baseline.
fn chart(table: &str) -> anyhow::Result<String> {
    let bar = |row: &str| {
        let mut cells = row.split('|').skip(1).map(str::trim);
        Some((
            cells.next()?.replace('`', ""),
            cells.next()?.parse::<u32>().ok()?,
        ))
    };
    let bars: Vec<_> = table.lines().filter_map(bar).collect();
    let largest = bars.iter().map(|(_, rate)| *rate).fold(1, u32::max);
    let height = 50 + 24 * bars.len();
    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{height}" font-family="sans-serif" font-size="13">
<rect width="720" height="{height}" fill="white"/>
<text x="240" y="24" font-weight="bold">Messages a second: one connection, 1 ms away</text>
"#
    );
    for (row, (label, rate)) in bars.iter().enumerate() {
        let (top, width) = (40 + 24 * row, rate * 410 / largest);
        let (line, end) = (top + 13, 246 + width);
        let colour = if row == 0 { "#8c959f" } else { "#336791" };
        writeln!(
            svg,
            r#"<text x="232" y="{line}" text-anchor="end">{label}</text>
<rect x="240" y="{top}" width="{width}" height="17" fill="{colour}"/><text x="{end}" y="{line}">{rate}</text>"#
        )?;
    }
    Ok(svg + "</svg>\n")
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
