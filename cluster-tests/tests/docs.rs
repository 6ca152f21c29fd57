//! Checks the documentation against the source: names exist, examples are valid, links resolve, and
//! all operator features are documented.

#[path = "docs/book.rs"]
mod book;
#[path = "docs/comparison.rs"]
mod comparison;
#[path = "docs/helm_values.rs"]
mod helm_values;
#[path = "docs/recipes.rs"]
mod recipes;

use anyhow::{Context, ensure};
use evergate_cluster_tests::{
    Result,
    member::binary,
    pki::{Key, Pki},
};
use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

/// The root of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .map(Path::to_owned)
        .unwrap_or_default()
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(root().join(path)).with_context(|| path.to_owned())
}

/// All files below a directory of the repository with this extension, as paths from the root.
fn files(below: &str, extension: &str) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let mut directories = vec![root().join(below)];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).with_context(|| below.to_owned())? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().unwrap_or_default() == extension {
                found.push(path.strip_prefix(root())?.display().to_string());
            }
        }
    }
    found.sort();
    ensure!(!found.is_empty(), "no {extension} files below {below}");
    Ok(found)
}

fn documents() -> Result<Vec<String>> {
    Ok([vec!["README.md".to_owned()], files("docs", "md")?].concat())
}

/// Fails with all complaints at once.
fn verdict(complaints: &[String]) -> Result<()> {
    ensure!(complaints.is_empty(), "\n{}", complaints.join("\n"));
    Ok(())
}

/// Splits a table row into cells. Returns `None` for other lines and the header separator.
fn cells(line: &str) -> Option<Vec<&str>> {
    let row = line.strip_prefix("| ")?.trim_end().strip_suffix('|')?;
    (!row.starts_with("---")).then(|| row.split('|').map(str::trim).collect())
}

/// The rows of tables whose head begins with these columns, with their line numbers.
fn rows<'a>(text: &'a str, head: &[&str]) -> Vec<(usize, Vec<&'a str>)> {
    let mut inside = false;
    let mut found = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        match cells(line) {
            Some(row) if row.starts_with(head) => inside = true,
            Some(row) if inside => found.push((number, row)),
            Some(_) => {}
            None if line.starts_with("| ---") => {}
            None => inside = false,
        }
    }
    found
}

/// Returns the spans in backticks.
fn quoted(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// The files that names come from, each read once.
#[derive(Default)]
struct Source(BTreeMap<String, Option<String>>);

impl Source {
    fn get(&mut self, path: &str) -> Option<&str> {
        let text = self
            .0
            .entry(path.to_owned())
            .or_insert_with(|| read(path).ok());
        text.as_deref()
    }

    /// Resolves the references in a cell: `path` `name`, `name`, or `path::name`, where a name
    /// belongs to the preceding path. Returns a complaint for each that `exists` does not find.
    fn check(&mut self, cell: &str, base: &str, exists: fn(&str, &str) -> bool) -> Vec<String> {
        let mut complaints = Vec::new();
        let mut current = String::new();
        for word in quoted(cell) {
            let (path, name) = match word.split_once(".rs::") {
                Some((stem, name)) => (Some(format!("{stem}.rs")), Some(name)),
                None if word.ends_with(".rs") => (Some(word.to_owned()), None),
                None => (None, Some(word)),
            };
            if let Some(path) = path {
                let whole = ["node/", "cluster-tests/", "proto/"]
                    .iter()
                    .any(|p| path.starts_with(p));
                current = if whole || base.is_empty() {
                    path
                } else {
                    format!("{base}/{path}")
                };
            }
            let Some(text) = self.get(&current) else {
                complaints.push(format!("{word:?}: there is no file {current:?}"));
                continue;
            };
            if let Some(name) = name
                && !exists(text, name)
            {
                complaints.push(format!("{current} has no {name:?}"));
            }
        }
        complaints
    }
}

/// Whether the text declares an item of this name.
fn declares(text: &str, name: &str) -> bool {
    const KINDS: [&str; 8] = [
        "fn", "struct", "enum", "trait", "const", "static", "type", "mod",
    ];
    KINDS.iter().any(|kind| declares_as(text, kind, name))
        // Constants of IANA registries are declared by a macro.
        || text.lines().any(|l| l.trim().starts_with(&format!("{name} = ")))
}

fn declares_as(text: &str, kind: &str, name: &str) -> bool {
    let wanted = format!("{kind} {name}");
    text.match_indices(&wanted).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        let after = text[at + wanted.len()..].chars().next();
        let word = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
        !word(before) && !word(after)
    })
}

/// Whether the text has a test of this name: a function with an attribute that says so, or a row of
/// a macro that makes such functions.
fn has_test(text: &str, name: &str) -> bool {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let marks = ["test]", "test(", "#[drill"];
    let is_test = |line: &&str| line.starts_with("#[") && marks.iter().any(|m| line.contains(m));
    let function = |at: usize| {
        lines[..at]
            .iter()
            .rev()
            .take_while(|l| l.starts_with("#[") || l.starts_with("//"))
            .any(is_test)
    };
    let made_by_macro = text.contains("fn $name()") && lines.iter().any(is_test);
    (0..lines.len()).any(|at| {
        (declares_as(lines[at], "fn", name) && function(at))
            || (made_by_macro && lines[at].starts_with(&format!("{name}: ")))
    })
}

/// The programs with drills have a main function of their own, so the compiler would drop a
/// `#[test]` in them without a word.
#[test]
fn no_test_hides_among_the_drills() -> Result<()> {
    let mut complaints = Vec::new();
    for directory in ["drills", "interop"] {
        for path in files(&format!("cluster-tests/tests/{directory}"), "rs")? {
            let text = read(&path)?;
            if text.contains("test]") || text.contains("#[ignore") {
                complaints.push(format!("{path}: use #[drill] and its classes"));
            }
        }
    }
    verdict(&complaints)
}

const COVERAGE: [&str; 5] = ["section", "requirement", "where", "test", "left out"];

#[test]
fn coverage_tables_name_what_exists() -> Result<()> {
    let mut source = Source::default();
    let mut complaints = Vec::new();
    let mut count = 0;
    for file in files("docs/rfc", "md")? {
        let text = read(&file)?;
        let base = text
            .lines()
            .find_map(|l| l.strip_prefix("Paths are relative to `")?.split('`').next())
            .unwrap_or_default();
        for (line, row) in rows(&text, &COVERAGE) {
            count += 1;
            let mut complain = |what: String| complaints.push(format!("{file}:{line}: {what}"));
            let [_, requirement, code, tests, left_out] = row[..] else {
                complain(format!("{} cells instead of five", row.len()));
                continue;
            };
            if requirement.is_empty() || (code.is_empty() && left_out.is_empty()) {
                complain("the row says nothing".to_owned());
            }
            if !code.is_empty() && tests.is_empty() && !left_out.contains("no test") {
                complain("code without a test, and the row does not say so".to_owned());
            }
            let found = [
                source.check(code, base, declares),
                source.check(tests, base, has_test),
            ];
            found.concat().into_iter().for_each(complain);
        }
    }
    ensure!(count > 100, "only {count} rows were found");
    verdict(&complaints)
}

#[test]
fn what_bounds_a_threat_is_shown_by_a_test() -> Result<()> {
    let mut source = Source::default();
    let text = read("docs/internals/threats.md")?;
    let rows = rows(&text, &["at worst", "what bounds it", "shown by"]);
    ensure!(rows.len() > 10, "only {} rows were found", rows.len());
    let mut complaints = Vec::new();
    for (line, row) in rows {
        let shown = row.last().copied().unwrap_or_default();
        if quoted(shown).count() < 2 {
            complaints.push(format!("line {line} names no test"));
        }
        complaints.extend(source.check(shown, "", has_test));
    }
    verdict(&complaints)
}

/// Returns each fenced block's info string and content.
fn blocks(text: &str) -> Vec<(&str, String)> {
    let mut found = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(kind) = line.strip_prefix("```") {
            let content: Vec<&str> = lines.by_ref().take_while(|l| *l != "```").collect();
            found.push((kind, content.join("\n") + "\n"));
        }
    }
    found
}

/// Runs `evergate check` on a document, in a directory with the secret files it names. Returns
/// whether it succeeded, and its output.
fn check(toml: &str) -> Result<(bool, String)> {
    let directory = tempfile::tempdir()?;
    for line in toml.lines() {
        if let Some((_, value)) = line.split_once("secret_file = \"") {
            let name = value.split('"').next().unwrap_or_default();
            fs::write(directory.path().join(name), "a key of an example\n")?;
        }
    }
    if toml.contains("gw.pem") {
        let pki = Pki::new("Company", Key::P256)?;
        let own = pki.issue("gw.example", Key::Rsa)?;
        for (from, to) in [
            (own.chain, "gw.pem"),
            (own.key, "gw.key"),
            (own.root, "company-ca.pem"),
        ] {
            fs::copy(from, directory.path().join(to))?;
        }
    }
    fs::write(directory.path().join("evergate.toml"), toml)?;
    for file in fs::read_dir(directory.path())? {
        fs::set_permissions(file?.path(), fs::Permissions::from_mode(0o600))?;
    }
    let output = Command::new(fs::canonicalize(binary()?)?)
        .args(["check", "evergate.toml"])
        .current_dir(directory.path())
        .output()?;
    let said = String::from_utf8(output.stdout)?;
    Ok((output.status.success(), said.trim_end().to_owned()))
}

#[test]
fn configuration_examples_are_good() -> Result<()> {
    let mut complaints = Vec::new();
    let mut count = 0;
    for file in documents()? {
        for (kind, toml) in blocks(&read(&file)?) {
            if kind == "toml" {
                count += 1;
                let (good, said) = check(&toml)?;
                if !good || said.contains("warning") {
                    complaints.push(format!("{file}: {said}\n{toml}"));
                }
            }
        }
    }
    ensure!(count >= 5, "only {count} examples were found");
    verdict(&complaints)
}

#[test]
fn wrong_examples_are_refused_as_they_say() -> Result<()> {
    let text = read("docs/reference/configuration.md")?;
    let blocks = blocks(&text);
    let mut complaints = Vec::new();
    let mut count = 0;
    for pair in blocks.windows(2) {
        if let [("toml wrong", toml), (kind, expected)] = pair {
            count += 1;
            let (good, said) = check(toml)?;
            if *kind != "text" || good || said != expected.trim_end() {
                complaints.push(format!("it says:\n{said}\ninstead of:\n{expected}"));
            }
        }
    }
    ensure!(count >= 3, "only {count} wrong examples were found");
    verdict(&complaints)
}

/// Returns a heading's link anchor.
fn anchor(heading: &str) -> String {
    let kept = heading
        .trim_start_matches('#')
        .trim()
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| {
        if c == ' ' {
            '-'
        } else {
            c.to_ascii_lowercase()
        }
    })
    .collect()
}

#[test]
fn links_lead_somewhere() -> Result<()> {
    let mut complaints = Vec::new();
    let mut count = 0;
    for file in documents()? {
        let text = read(&file)?;
        let directory = root().join(&file).parent().map(Path::to_owned);
        let directory = directory.context("a file is in a directory")?;
        for link in text.split("](").skip(1).filter_map(|r| r.split(')').next()) {
            if link.contains("://") {
                continue;
            }
            count += 1;
            let (path, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => root().join(&file),
                path => directory.join(path),
            };
            if !target.exists() {
                complaints.push(format!("{file}: {link} does not exist"));
            } else if !fragment.is_empty() {
                let text = fs::read_to_string(&target)?;
                let mut headings = text.lines().filter(|l| l.starts_with('#'));
                if !headings.any(|h| anchor(h) == fragment) {
                    complaints.push(format!("{file}: {link} names no heading"));
                }
            }
        }
    }
    ensure!(count > 20, "only {count} links were found");
    verdict(&complaints)
}

/// The line width that rustfmt uses for code.
const WIDTH: usize = 100;

/// Whether a line is too wide and could be wrapped. Spans in backticks are never split.
fn is_too_wide(line: &str) -> bool {
    let outside: String = line.trim().split('`').step_by(2).collect();
    let words = outside.trim_start_matches(['/', '!', '-', ' ']);
    line.chars().count() > WIDTH && words.contains(' ')
}

#[test]
fn comments_and_pages_are_wrapped() -> Result<()> {
    let mut complaints = Vec::new();
    let pages = documents()?;
    let sources = ["node", "proto", "cluster-tests"].map(|d| files(d, "rs"));
    let sources = sources.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let sources = sources.iter().filter(|path| !path.contains("/generated/"));
    for path in pages.iter().chain(sources) {
        let text = read(path)?;
        let is_page = path.ends_with(".md");
        let mut is_quoted = false;
        for (number, line) in (1..).zip(text.lines()) {
            let words = line.trim_start_matches(['/', '!', ' ']);
            is_quoted ^= words.starts_with("```");
            // Table rows cannot be wrapped.
            let is_text = is_page || line.trim_start().starts_with("//");
            if is_text && !is_quoted && !words.starts_with('|') && is_too_wide(line) {
                complaints.push(format!("{path}:{number}: wider than {WIDTH} columns"));
            }
        }
    }
    verdict(&complaints)
}

#[test]
fn comments_of_scripts_and_manifests_are_wrapped() -> Result<()> {
    let mut paths = vec!["Cargo.toml".to_owned()];
    for (directory, extension) in [
        (".ci", ""),
        ("cluster-tests", ""),
        ("cluster-tests", "toml"),
        ("cluster-tests/findings", "sh"),
        ("node", "toml"),
        ("proto", "proto"),
    ] {
        paths.extend(files(directory, extension)?);
    }
    let mut complaints = Vec::new();
    let is_fuzz_input = |path: &str| path.contains("/artifacts/");
    for path in paths.iter().filter(|path| !is_fuzz_input(path)) {
        for (number, line) in (1..).zip(read(path)?.lines()) {
            let is_comment = ["# ", "// "].map(|mark| line.trim_start().starts_with(mark));
            if is_comment.contains(&true) && is_too_wide(line) {
                complaints.push(format!("{path}:{number}: wider than {WIDTH} columns"));
            }
        }
    }
    verdict(&complaints)
}
