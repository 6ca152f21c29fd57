//! The demo, as a host with only the package runs it.

use super::install;
use anyhow::ensure;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::hosts::Hosts;

#[drill(everything, timed)]
fn the_demo_runs_from_the_package() -> Result<()> {
    let mut hosts = Hosts::boot()?;
    install(&mut hosts, "m1")?;
    let said = hosts.run("m1", "evergate demo")?;
    ensure!(said.contains("Everything held."), "{said}");
    hosts.finish();
    Ok(())
}
