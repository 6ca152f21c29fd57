//! `docs/reference/interop.md`.

use crate::scenario::Case;
use evergate_cluster_tests::Result;
use evergate_testkit::generated::keep_current;
use std::fmt::Write;

/// A line of a table.
pub(crate) struct Line {
    /// Its name, as in the name of a test.
    pub(crate) name: &'static str,
    /// Its description.
    pub(crate) what: &'static str,
    /// Columns that are left out, and why.
    pub(crate) without: Vec<(Case, &'static str)>,
}

/// Checks that the page lists these tests. With `EVERGATE_REWRITE`, writes the page.
pub(crate) fn lists(table: &[(&'static str, Vec<Line>)]) -> Result<()> {
    keep_current("docs/reference/interop.md", &page(table))
}

/// The text above the tables.
const HEAD: &str = "\
# Interoperability

Each *yes* is a test with real processes in network namespaces. The tunnel comes up and carries
numbered datagrams of both IP versions both ways. The other side rekeys the Child SA and the
initiator the IKE SA, datagrams pass again, and the responder ends the tunnel. No datagram may be
lost and no IV used twice, and Wireshark must find nothing wrong with any message (of hybrid key
exchanges, with what is not encrypted).

*5.9* is strongSwan of Debian 12 (ESP in UDP from user space), *6.1* that of Debian forky (plain
ESP). *starts* means that strongSwan is the initiator, *answers* that Evergate is.

This page is generated from the list of those tests. CI runs one cell of each row, and
`cluster-tests/run everything interop` runs all.
";

fn page(table: &[(&'static str, Vec<Line>)]) -> String {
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
                        None => "yes".to_owned(),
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
