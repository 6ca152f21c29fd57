//! What earlier releases have left on disk, opened by this build.

use anyhow::{Context, ensure};
use evergate_cluster_tests::{Result, frozen};
use evergate_testkit::frozen::releases;

#[drill(quick)]
fn a_member_starts_from_the_state_and_the_backup_of_each_release() -> Result<()> {
    let releases = releases()?;
    ensure!(!releases.is_empty(), "no release is frozen");
    for release in releases {
        frozen::open(&release).with_context(|| release.display().to_string())?;
    }
    Ok(())
}
