//! `docs/reference/interop.md`.

use crate::scenario::Case;
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use std::{
    collections::BTreeMap,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
};

/// Whether each case of each scenario passed.
pub(crate) type Results = BTreeMap<(&'static str, Case), bool>;

/// A line of a table.
pub(crate) struct Line {
    /// Its name, as in the name of a test.
    pub(crate) name: &'static str,
    /// Its description.
    pub(crate) what: &'static str,
    /// Columns that are left out, and why.
    pub(crate) without: Vec<(Case, &'static str)>,
}

/// Checks that the page shows every tested cell as passing. A failing cell fails its own test.
pub(crate) fn is_right(table: &[(&'static str, Vec<Line>)]) -> Result<()> {
    let lines = table.iter().flat_map(|(_, lines)| lines);
    let cells = lines.flat_map(|line| Case::ALL.map(|case| ((line.name, case), true)));
    let path = path();
    ensure!(
        fs::read_to_string(&path).unwrap_or_default() == page(table, &cells.collect()),
        "docs/reference/interop.md is not what is played: cargo xtask interop writes it"
    );
    Ok(())
}

/// Writes the page from the results of all `cells`.
pub(crate) fn write(
    table: &[(&'static str, Vec<Line>)],
    results: &Results,
    cells: usize,
) -> Result<()> {
    let path = path();
    ensure!(
        results.len() == cells,
        "not all scenarios were played, so that {} is not written",
        path.display()
    );
    fs::write(&path, page(table, results)).with_context(|| path.display().to_string())
}

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/interop.md")
}

/// The text above the tables.
const HEAD: &str = "\
# Interoperability

This page is written by `cargo xtask interop` from what it saw: each cell was played with real
processes in network namespaces. The tunnel comes up, carries numbered datagrams of both IP versions
both ways, the other side rekeys the Child SA and the initiator the IKE SA, datagrams again, and the
responder ends it. No datagram is lost, no IV is used twice, and Wireshark finds nothing wrong with
any message (of hybrid key exchanges, with what is not encrypted). `cluster-tests/run` plays half of
it each time, so that every row meets both versions and both initiators, and
`cluster-tests/run everything` all.

*5.9* is strongSwan of Debian 12 (ESP in UDP from user space), *6.1* that of Debian forky (plain
ESP). *starts* means that strongSwan is the initiator, *answers* that Evergate is.
";

fn page(table: &[(&'static str, Vec<Line>)], results: &Results) -> String {
    let mut out = HEAD.to_owned();
    let mut notes: Vec<&str> = Vec::new();
    for (topic, lines) in table {
        let _ = write!(
            out,
            "\n## {topic}\n\n| scenario | what | 5.9 starts | 5.9 answers | 6.1 starts | 6.1 answers |\n| --- | --- | --- | --- | --- | --- |\n"
        );
        for line in lines {
            let cells =
                Case::ALL.map(
                    |case| match line.without.iter().find(|(other, _)| *other == case) {
                        Some((_, why)) => format!("[{}]", note(&mut notes, why)),
                        None if results.get(&(line.name, case)) == Some(&true) => "yes".to_owned(),
                        None => "**no**".to_owned(),
                    },
                );
            let _ = writeln!(
                out,
                "| `{}` | {} | {} |",
                line.name,
                line.what,
                cells.join(" | ")
            );
        }
    }
    if !notes.is_empty() {
        out.push_str("\n| note | why |\n| --- | --- |\n");
    }
    for (number, note) in (1..).zip(&notes) {
        let _ = writeln!(out, "| [{number}] | {note} |");
    }
    out
}

/// The number of a note, the same for the same text.
fn note<'n>(notes: &mut Vec<&'n str>, why: &'n str) -> usize {
    let at = notes.iter().position(|n| *n == why).unwrap_or_else(|| {
        notes.push(why);
        notes.len() - 1
    });
    at + 1
}
