//! `docs/reference/interop.md`.

use crate::scenario::Case;
use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::record::{self, Pass};
use std::{fmt::Write, fs, path::Path};

/// A line of a table.
pub(crate) struct Line {
    /// Its name, as in the name of a test.
    pub(crate) name: &'static str,
    /// Its description.
    pub(crate) what: &'static str,
    /// Columns that are left out, and why.
    pub(crate) without: Vec<(Case, &'static str)>,
}

/// The name by which the record knows a cell.
pub(crate) fn cell(row: &str, case: Case) -> String {
    format!("{row} {}", case.name())
}

/// Checks that the page says what the record says. With `EVERGATE_REWRITE`, writes the page.
pub(crate) fn follows_the_record(table: &[(&'static str, Vec<Line>)]) -> Result<()> {
    let pass = record::read()?.remove("interop").unwrap_or_default();
    let page = page(table, &pass);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/interop.md");
    if std::env::var_os("EVERGATE_REWRITE").is_some() {
        return fs::write(&path, page).with_context(|| path.display().to_string());
    }
    ensure!(
        fs::read_to_string(&path).unwrap_or_default() == page,
        "docs/reference/interop.md is outdated: `cluster-tests/run everything interop` writes it"
    );
    Ok(())
}

/// The text above the tables.
const HEAD: &str = "\
# Interoperability

A cell says *yes* if it has passed with real processes in network namespaces. The tunnel comes up,
carries numbered datagrams of both IP versions both ways, the other side rekeys the Child SA and the
initiator the IKE SA, datagrams again, and the responder ends it. No datagram is lost, no IV is used
twice, and Wireshark finds nothing wrong with any message (of hybrid key exchanges, with what is not
encrypted).

*5.9* is strongSwan of Debian 12 (ESP in UDP from user space), *6.1* that of Debian forky (plain
ESP). *starts* means that strongSwan is the initiator, *answers* that Evergate is.

CI runs one cell of each row. `cluster-tests/run everything interop` runs all, and writes this page
from its [record](../../cluster-tests/everything.json).
";

fn page(table: &[(&'static str, Vec<Line>)], pass: &Pass) -> String {
    let mut out = HEAD.to_owned();
    if let Some(commit) = pass.commit.get(..8) {
        let _ = writeln!(
            out,
            "That was last done on {}, with commit {commit}.",
            pass.date
        );
    }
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
                        None if pass.cells.contains(&cell(line.name, case)) => "yes".to_owned(),
                        None => "not run".to_owned(),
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
