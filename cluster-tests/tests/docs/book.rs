//! An index has every page, and the README agrees with the manual.

use super::{files, read, verdict};
use anyhow::{Context, ensure};
use evergate_cluster_tests::{Result, pages};

/// The operator's book, the contributors' index, and the index of the RFCs, each with its folder.
const INDEXES: [(&str, &str); 3] = [
    ("docs/", "SUMMARY.md"),
    ("docs/internals/", "README.md"),
    ("docs/rfc/", "README.md"),
];

/// The pages for contributors that people expect at the top of `docs`.
const AT_THE_TOP: [&str; 2] = ["docs/architecture.md", "docs/CONTRIBUTING.md"];

#[test]
fn every_page_is_in_its_index() -> Result<()> {
    let mut complaints = Vec::new();
    for page in files("docs", "md")? {
        let innermost = INDEXES.iter().rfind(|(folder, _)| page.starts_with(folder));
        let (folder, index) = innermost.context("a page is below docs")?;
        let link = page.trim_start_matches(folder);
        let is_listed = read(&format!("{folder}{index}"))?.contains(&format!("]({link})"));
        if !is_listed && link != *index && !AT_THE_TOP.contains(&&page[..]) {
            complaints.push(format!("{folder}{index} does not list {link}"));
        }
    }
    verdict(&complaints)
}

fn commands(page: &str, heading: &str) -> Result<Vec<String>> {
    let blocks = pages::section(page, heading)?;
    Ok(blocks.iter().flat_map(pages::Block::commands).collect())
}

/// A drill runs the commands of the manual's pages, and so those of the README.
#[test]
fn the_readme_has_the_commands_of_the_first_cluster() -> Result<()> {
    let install = commands("docs/start/install.md", "Debian and Ubuntu")?;
    let mut expected = vec![install; 3].concat();
    for heading in [
        "Start the first member",
        "Join the other two",
        "Add a tunnel",
    ] {
        expected.extend(commands("docs/start/first-cluster.md", heading)?);
    }
    let shown = commands("README.md", "Install")?;
    ensure!(shown == expected, "{shown:#?} instead of {expected:#?}");
    Ok(())
}

#[test]
fn the_readme_repeats_the_manual() -> Result<()> {
    let drill = commands("docs/start/first-cluster.md", "Kill the active member")?;
    let shown = commands("README.md", "A failover drill")?;
    ensure!(shown == drill, "{shown:#?} instead of {drill:#?}");
    let chart = commands("docs/start/kubernetes.md", "The first tunnel")?;
    let shown = commands("README.md", "On Kubernetes")?;
    ensure!(
        !shown.is_empty() && chart.starts_with(&shown),
        "{shown:#?} is not the start of {chart:#?}"
    );
    Ok(())
}
