//! Each row of the comparison with other implementations names a command that shows the feature.

use super::{files, has_test, quoted, read, rows, verdict};
use anyhow::ensure;
use evergate_cluster_tests::{Result, member::binary, process::output};

/// Whether `cluster-tests/run MODULE::START` runs a drill.
fn selects_a_drill(filter: &str) -> Result<bool> {
    let Some((module, start)) = filter.rsplit_once("::") else {
        return Ok(false);
    };
    let ending = format!("/{}.rs", module.replace("::", "/"));
    let all = files("cluster-tests/tests", "rs")?;
    for path in all.iter().filter(|path| path.ends_with(&ending)) {
        let text = read(path)?;
        let mut words = text.split(|c: char| c != '_' && !c.is_alphanumeric());
        if words.any(|word| !word.is_empty() && word.starts_with(start) && has_test(&text, word)) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[test]
fn each_compared_feature_has_a_command_that_exists() -> Result<()> {
    let text = read("docs/judge/comparison.md")?;
    let program = binary()?;
    let rows = rows(&text, &["feature", "Evergate"]);
    ensure!(rows.len() > 10, "only {} rows were found", rows.len());
    let mut complaints = Vec::new();
    for (line, row) in rows {
        if row.len() != 6 || row.contains(&"") {
            complaints.push(format!("line {line} has not six cells with a text"));
        }
        let command = row.last().and_then(|cell| quoted(cell).next());
        let words: Vec<&str> = command.unwrap_or_default().split(' ').collect();
        let exists = match &words[..] {
            ["cluster-tests/run", filter] => selects_a_drill(filter)?,
            ["evergate", arguments @ ..] => {
                let help = [&[&program[..]][..], arguments, &["--help"][..]].concat();
                output(&help, &[])?.status.success()
            }
            _ => false,
        };
        if !exists {
            complaints.push(format!("line {line}: {command:?} shows nothing"));
        }
    }
    verdict(&complaints)
}
