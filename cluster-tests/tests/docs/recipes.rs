//! Recipes and promises are run by a test or marked as not run, and the lines of the migration are
//! true.

use super::{Source, anchor, documents, files, has_test, quoted, read, rows, verdict};
use anyhow::{Context, ensure};
use evergate_cluster_tests::{Result, member::binary, pages, process::output};
use std::{collections::BTreeSet, fs};

/// Kinds of block that are output or source code, or that another test checks.
const NO_RECIPES: [&str; 5] = ["", "text", "rust", "toml", "toml wrong"];

/// The parts of the manual that tell an operator how to do something.
const GUIDE: [&str; 4] = ["sites", "people", "operate", "automate"];

/// The link to a page from one in `docs/internals`.
fn link_to(page: &str) -> String {
    match page.strip_prefix("docs/") {
        Some(path) => format!("../{path}").replace("../internals/", ""),
        None => format!("../../{page}"),
    }
}

#[test]
fn every_recipe_is_run_by_a_test_or_marked_as_not_run() -> Result<()> {
    let mut recipes = BTreeSet::new();
    for page in documents()? {
        let link = link_to(&page);
        let blocks = pages::blocks(&page)?.into_iter();
        let blocks = blocks.filter(|block| !NO_RECIPES.contains(&&block.kind[..]));
        recipes.extend(blocks.map(|block| format!("{link}#{}", anchor(&block.heading))));
    }
    ensure!(recipes.len() > 20, "only {recipes:?} were found");
    accounts_for(
        "docs/internals/recipes.md",
        ["recipe", "run by", "not run"],
        recipes,
    )
}

#[test]
fn every_promise_is_shown_by_a_test_or_marked_as_not_run() -> Result<()> {
    let mut sections = BTreeSet::new();
    let guide = GUIDE.map(|part| files(&format!("docs/{part}"), "md"));
    for page in guide.into_iter().collect::<Result<Vec<_>>>()?.concat() {
        let link = link_to(&page);
        let text = read(&page)?;
        let headings = text.lines().filter_map(|line| line.strip_prefix("## "));
        sections.extend(headings.map(|heading| format!("{link}#{}", anchor(heading))));
    }
    ensure!(sections.len() > 50, "only {sections:?} were found");
    accounts_for(
        "docs/internals/promises.md",
        ["promises about", "shown by", "not run"],
        sections,
    )
}

/// Checks that a page's table has each of these sections once, with tests that exist or with a
/// remark on what is not run. A link to a page stands for all its sections.
fn accounts_for(page: &str, head: [&str; 3], mut sections: BTreeSet<String>) -> Result<()> {
    let text = read(page)?;
    let mut source = Source::default();
    let mut complaints = Vec::new();
    for (line, row) in rows(&text, &head) {
        let [links, tests, not_run] = row[..] else {
            anyhow::bail!("line {line} has not three cells");
        };
        let links = links.split("](").skip(1);
        for link in links.filter_map(|rest| rest.split(')').next()) {
            let before = sections.len();
            sections.retain(|section| section != link && section.split('#').next() != Some(link));
            if sections.len() == before {
                complaints.push(format!(
                    "line {line}: {link} needs no row, or is listed twice"
                ));
            }
        }
        if quoted(tests).count() < 2 && not_run.is_empty() {
            complaints.push(format!("line {line} names no test, and does not say so"));
        }
        complaints.extend(source.check(tests, "cluster-tests/tests", has_test));
    }
    complaints.extend(sections.iter().map(|s| format!("{page} lacks {s}")));
    verdict(&complaints)
}

#[test]
fn commands_have_only_options_that_exist() -> Result<()> {
    let program = binary()?;
    let mut commands = BTreeSet::new();
    for page in documents()? {
        commands.extend(
            pages::blocks(&page)?
                .iter()
                .flat_map(pages::Block::commands),
        );
    }
    let mut complaints = Vec::new();
    for command in commands.iter().filter_map(|c| c.strip_prefix("evergate ")) {
        let words = command.split_whitespace();
        let words = words.take_while(|word| !word.starts_with(['>', '<', '|', '#', '&']));
        let words: Vec<&str> = words.collect();
        // Only a shell could tell where a quoted argument ends.
        let words = words
            .into_iter()
            .take_while(|word| !word.contains(['"', '\'', '$']));
        let line: Vec<&str> = [&program[..]]
            .into_iter()
            .chain(words)
            .chain(["--help"])
            .collect();
        let said = String::from_utf8(output(&line, &[])?.stderr)?;
        if !said.is_empty() && !said.contains("a value is required") {
            complaints.push(format!("evergate {command}: {said}"));
        }
    }
    ensure!(commands.len() > 50, "only {commands:?} were found");
    verdict(&complaints)
}

/// The base configuration that each row of the migration's table is added to.
const IPSEC_CONF: &str = "conn c\n left=192.0.2.2\n right=192.0.2.1\n authby=secret\n";
const SWANCTL_CONF: &str = "connections { c {\n remote_addrs = 192.0.2.1\n local { auth = psk\n }\n \
    remote { auth = psk\n }\n children { c { } } } }\n";

/// `key = value` with a path for a key, as nested sections of the connection `c`.
fn nested(setting: &str) -> Option<String> {
    let (path, value) = setting.split_once(" = ")?;
    let path = path.replace("child.", "children.c.");
    let open = path.replace('.', " { ");
    let close = "} ".repeat(path.matches('.').count());
    Some(format!(
        "connections {{ c {{ {open} = {value}\n{close}}} }}\n"
    ))
}

/// The settings of an imported connection `c`, written as in the table.
fn imported(format: &str, text: &str) -> Result<Vec<String>> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("source.conf");
    fs::write(&file, text)?;
    fs::write(directory.path().join("ipsec.secrets"), "")?;
    let program = binary()?;
    let file = file.to_str().context("path")?;
    let import = [
        &program,
        "import",
        file,
        "--from",
        format,
        "--address",
        "192.0.2.2",
    ];
    let policy = String::from_utf8(output(&import, &[])?.stdout)?;
    let mut table = String::new();
    let mut settings = Vec::new();
    for line in policy.lines() {
        match line.strip_prefix('[') {
            Some(head) => {
                let head = head.replace(']', ".").replace("connections.c.", "");
                table = head.replace("children.c.", "child.");
            }
            None => settings.push(format!("{table}{line}")),
        }
    }
    Ok(settings)
}

#[test]
fn each_line_of_the_migration_is_what_the_import_makes() -> Result<()> {
    let text = read("docs/reference/migration.md")?;
    let mut complaints = Vec::new();
    let rows = rows(
        &text,
        &["ipsec.conf of strongSwan", "of Libreswan", "swanctl.conf"],
    );
    ensure!(rows.len() > 20, "only {} rows were found", rows.len());
    for (line, row) in rows {
        let conn = |cell| {
            let lines = quoted(cell).map(|setting| format!(" {setting}\n"));
            let lines: String = lines.collect();
            let auto = if lines.contains("auto=") {
                ""
            } else {
                " auto=add\n"
            };
            format!("{IPSEC_CONF}{auto}{lines}")
        };
        let sections: String = quoted(row[2]).filter_map(nested).collect();
        let sources = [
            ("strongswan", conn(row[0])),
            ("libreswan", conn(row[1])),
            ("swanctl", SWANCTL_CONF.to_owned() + &sections),
        ];
        for ((format, source), _) in sources.iter().zip(&row).filter(|(_, c)| c.contains('`')) {
            let made = imported(format, source)?;
            if !quoted(row[3]).all(|setting| made.iter().any(|line| line == setting)) {
                complaints.push(format!("line {line}: {format} gives {made:?}"));
            }
        }
    }
    verdict(&complaints)
}
