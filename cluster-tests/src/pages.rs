//! The fenced blocks of the documentation, for tests that run what it shows.

use crate::Result;
use anyhow::{Context, ensure};

/// A fenced block.
#[derive(Debug, Clone)]
pub struct Block {
    /// The heading that it is under, without the marks.
    pub heading: String,
    /// Its info string, such as `toml`.
    pub kind: String,
    /// Its lines.
    pub text: String,
}

impl Block {
    /// The commands of a `console` or `sh` block, each on one line, without prompts or output.
    #[must_use]
    pub fn commands(&self) -> Vec<String> {
        self.steps().into_iter().map(|(_, line)| line).collect()
    }

    /// The same, each after the host that its prompt names, as in `m1#`; empty if it names none.
    #[must_use]
    pub fn steps(&self) -> Vec<(String, String)> {
        let text = self.text.replace("\\\n", " ");
        let is_host = |host: &str| host.bytes().all(|c| c.is_ascii_alphanumeric());
        let steps = text.lines().filter_map(|line| match &self.kind[..] {
            "sh" => (!line.is_empty() && !line.starts_with('#')).then_some(("", line)),
            "console" => {
                let as_root = line.split_once("# ").filter(|(host, _)| is_host(host));
                as_root.or(line.strip_prefix("$ ").map(|command| ("", command)))
            }
            _ => None,
        });
        let owned = |(host, command): (&str, &str)| (host.to_owned(), command.to_owned());
        steps.map(owned).collect()
    }
}

/// Reads a file of the repository.
pub fn read(path: &str) -> Result<String> {
    let whole = format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(whole).with_context(|| path.to_owned())
}

/// All blocks of a page, also those that are indented in lists.
pub fn blocks(page: &str) -> Result<Vec<Block>> {
    let text = read(page)?;
    let mut heading = "";
    let mut all = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            heading = line.trim_start_matches('#').trim();
        } else if let Some(kind) = line.trim_start().strip_prefix("```") {
            let indent = line.len() - line.trim_start().len();
            let inside = lines.by_ref().take_while(|line| line.trim() != "```");
            let inside = inside.flat_map(|line| [line.get(indent..).unwrap_or_default(), "\n"]);
            all.push(Block {
                heading: heading.to_owned(),
                kind: kind.to_owned(),
                text: inside.collect(),
            });
        }
    }
    Ok(all)
}

/// The blocks under a heading, of which there is at least one.
pub fn section(page: &str, heading: &str) -> Result<Vec<Block>> {
    let mut all = blocks(page)?;
    all.retain(|block| block.heading == heading);
    ensure!(!all.is_empty(), "{page} has no block under {heading:?}");
    Ok(all)
}
