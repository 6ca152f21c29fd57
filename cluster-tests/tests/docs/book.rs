//! The book has every page, and the README agrees with it.

use super::{files, read, verdict};
use anyhow::ensure;
use evergate_cluster_tests::{Result, pages};

#[test]
fn the_summary_lists_every_page_once() -> Result<()> {
    let summary = read("docs/SUMMARY.md")?;
    let mut complaints = Vec::new();
    for page in files("docs", "md")? {
        let link = page.trim_start_matches("docs/");
        let count = summary.matches(&format!("]({link})")).count();
        if count != 1 && link != "SUMMARY.md" {
            complaints.push(format!("docs/SUMMARY.md lists {link} {count} times"));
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
    let chart = commands("docs/how-to/kubernetes.md", "The first tunnel")?;
    let shown = commands("README.md", "On Kubernetes")?;
    ensure!(
        !shown.is_empty() && chart.starts_with(&shown),
        "{shown:#?} is not the start of {chart:#?}"
    );
    Ok(())
}
