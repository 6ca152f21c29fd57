//! Measurements of the replication of conntrack entries.

pub(super) mod connections;
mod conntrackd;
pub(super) mod flood;
pub(super) mod flows;

use crate::project::{command, run, script_path};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::cluster::{Pace, Trio};
use evergate_cluster_tests::connection::Connection;

const G: &str = "g1";

/// Installs a Debian package, unless it is there.
fn install(package: &str) -> Result<()> {
    run(command("bash")
        .args(["-c", r#". "$0" && need_packages "$1""#])
        .arg(script_path("packages"))
        .arg(package))
}

/// Sets up members with firewalls, and without a capture, which would compete for the CPUs.
fn set_up(pace: Pace, change: impl Fn(&mut Connection)) -> Result<Trio> {
    let mut trio = Trio::with_firewalls(pace, change)?;
    trio.capture.abandon()?;
    Ok(trio)
}
