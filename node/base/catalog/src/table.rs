//! Tables of the manual that are generated from declarations. Only tests use this module.

use std::{env, fmt, fs, path::Path};

/// Returns the lines of a doc comment as one line.
pub fn prose(doc: &str) -> String {
    doc.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// A Markdown table with `N` columns.
#[derive(Debug)]
pub struct Table<const N: usize> {
    head: [&'static str; N],
    rows: Vec<[String; N]>,
}

impl<const N: usize> Table<N> {
    /// Creates a table with these column titles and no rows.
    pub fn new(head: [&'static str; N]) -> Self {
        let rows = Vec::new();
        Self { head, rows }
    }

    /// Appends a row.
    pub fn push(&mut self, row: [String; N]) {
        self.rows.push(row);
    }

    /// Checks that a page has this table after the line `<!-- generated: NAME -->`. `page` is a
    /// path from `docs/`. If `EVERGATE_REWRITE` is set, the page is updated instead.
    ///
    /// # Panics
    /// If the page cannot be read or written, lacks that line, or has another table there.
    pub fn assert_is_in(&self, page: &str, name: &str) {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs");
        let path = docs.join(page);
        let committed = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{page}: {e}"));
        let Some(current) = self.placed_in(&committed, name) else {
            panic!("{page} has no place for the table of {name}");
        };
        if current == committed {
            return;
        }
        assert!(
            env::var_os("EVERGATE_REWRITE").is_some(),
            "the table of {name} in {page} is outdated: run this test with EVERGATE_REWRITE=1"
        );
        fs::write(path, current).unwrap_or_else(|e| panic!("{page}: {e}"));
    }

    /// Returns the page with this table in place of the one that follows the marker of `name`.
    fn placed_in(&self, page: &str, name: &str) -> Option<String> {
        let marker = format!("<!-- generated: {name} -->\n\n");
        let (before, rest) = page.split_once(&marker)?;
        let lines = rest.split_inclusive('\n');
        let after: String = lines.skip_while(|line| line.starts_with('|')).collect();
        Some(format!("{before}{marker}{self}{after}"))
    }
}

impl<const N: usize> fmt::Display for Table<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| {} |", self.head.join(" | "))?;
        writeln!(f, "| {} |", ["---"; N].join(" | "))?;
        let mut rows = self.rows.iter();
        rows.try_for_each(|row| writeln!(f, "| {} |", row.join(" | ")))
    }
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn only_the_table_after_the_marker_is_replaced() {
        let mut table = Table::new(["new"]);
        table.push(["row".to_owned()]);
        let page = |table| format!("| a |\n\n<!-- generated: x -->\n\n{table}\nText\n| b |\n");
        assert_eq!(
            table.placed_in(&page("| old |\n| --- |\n"), "x"),
            Some(page("| new |\n| --- |\n| row |\n"))
        );
        assert_eq!(table.placed_in(&page(""), "y"), None);
    }
}
