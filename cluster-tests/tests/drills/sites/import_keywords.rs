//! The importer's table of keywords against the installed manual pages.

use anyhow::{Context, ensure};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::strongswan::forky_root;
use evergate_import::{Format, Place, has_keyword};

/// The shortest page has more. With fewer, its markup has changed and is not understood.
const MIN_KEYWORDS: usize = 70;

#[drill]
fn every_keyword_of_the_manual_pages_has_a_row() -> Result<()> {
    let unpacked = |name| forky_root().with_file_name(name);
    let mut missing = Vec::new();
    for (format, root, name) in [
        (Format::Swanctl, unpacked("swanctl"), "swanctl"),
        (Format::Swanctl, forky_root(), "swanctl"),
        (Format::StrongSwan, unpacked("strongswan-starter"), "ipsec"),
        (Format::Libreswan, unpacked("libreswan-4"), "ipsec"),
        (Format::Libreswan, forky_root(), "ipsec"),
    ] {
        let path = root.join(format!("usr/share/man/man5/{name}.conf.5.gz"));
        let path = path.to_str().context("path")?;
        let mut page = run(&["zcat", path])?;
        for markup in ["\\fB", "\\fI", "\\fR", "\\&", "\\", "\""] {
            page = page.replace(markup, "");
        }
        let keywords = match format {
            Format::Swanctl => page.lines().filter_map(of_swanctl).collect(),
            _ => of_ipsec(&page),
        };
        ensure!(keywords.len() >= MIN_KEYWORDS, "{path}: only {keywords:?}");
        for (place, key) in keywords {
            if !has_keyword(format, place, key) {
                missing.push(format!("{path}: {key} in {place:?}"));
            }
        }
    }
    ensure!(missing.is_empty(), "not in keywords.txt: {missing:#?}");
    Ok(())
}

/// The keyword of a line `.BR PATH [DEFAULT]`.
fn of_swanctl(line: &str) -> Option<(Place, &str)> {
    let (path, _) = line.strip_prefix(".BR ")?.split_once(" [")?;
    let path = path.trim().trim_end_matches("<suffix>");
    Some(match Vec::from_iter(path.split('.'))[..] {
        ["connections", _, key] => (Place::Connection, key),
        ["connections", _, "children", _, key] => (Place::Child, key),
        ["connections", _, _, key] => (Place::Round, key),
        ["connections" | "authorities", .., key] => (Place::Certificate, key),
        ["secrets", _, key] => (Place::Secret, key),
        ["pools", _, "<attr>"] => return None,
        ["pools", _, key] => (Place::Pool, key),
        _ => (Place::Daemon, path),
    })
}

/// The terms of the outermost lists, in the chapters on the kinds of section.
fn of_ipsec(page: &str) -> Vec<(Place, &str)> {
    let mut keywords = Vec::new();
    let mut chapter = None;
    let mut depth = 0;
    for lines in Vec::from_iter(page.lines()).windows(3) {
        match lines[0].split_once(' ').unwrap_or((lines[0], "")) {
            (".SH", "CONN SECTIONS") => chapter = Some(Place::Connection),
            (".SH", "CA SECTIONS") => chapter = Some(Place::Certificate),
            (".SH", "CONFIG SECTIONS") => chapter = Some(Place::Daemon),
            (".SH", _) => chapter = None,
            (".RS", _) => depth += 1,
            (".RE", _) => depth -= 1,
            _ => {}
        }
        let Some(place) = chapter.filter(|_| depth == 0) else {
            continue;
        };
        let terms = match lines {
            [".TP", term, _] => Vec::from_iter(term.split(' ').nth(1)),
            [".PP", terms, ".RS 4"] => terms.split(", ").collect(),
            _ => continue,
        };
        for key in terms.iter().filter_map(|term| term.split('=').next()) {
            keywords.push(
                match key.strip_prefix("left").or(key.strip_prefix("right")) {
                    Some("") => (Place::End, "host"),
                    Some(key) => (Place::End, key),
                    None => (place, key),
                },
            );
        }
    }
    keywords
}
