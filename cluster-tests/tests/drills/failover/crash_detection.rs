//! Quick crash detection (RFC 6290). The peer is a member, because strongSwan does not have it.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs};
use serde_json::Value;
use std::fs;

const G: &str = "g1";

#[drill]
fn a_peer_that_only_sends_esp_returns_to_a_restored_cluster() -> Result<()> {
    let mut trio = Trio::start_against_member(Pace::Patient, &[Gateway::usual()], |c| {
        c.actions = "dpd_action = \"restart\"".into();
    })?;
    // The backup is older than the SA, and the SA's token is not its first.
    let backup = trio.lab.dir().join("backup");
    let backup = backup.to_str().context("path")?;
    trio.members[0].ctl(&["backup", backup])?;
    let first = trio.up(G)?;
    trio.peer.rekey_ike(C1)?;
    let lost = trio.agree_on(G, 1, |now| now.ike.is_disjoint(&first.ike))?;

    for member in &mut trio.members {
        member.kill9()?;
        fs::remove_dir_all(member.dir().join("state"))?;
    }
    trio.members[1].offline(&["restore", "--the-others-are-gone", backup])?;
    trio.start_again(1)?;
    trio.active(G)?;

    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(20))?;
    flow.stop().has_no_duplicate()?;
    ensure!(trio.agree(G, 1)?.ike.is_disjoint(&lost.ike));
    let log = trio.peer.log()?;
    ensure!(log.contains("peer-lost-state"), "{log}");
    let sas: Value = serde_json::from_str(&trio.members[1].ctl(&["sas", "--json"])?)?;
    for extension in ["crash_detection", "downgrade_prevention"] {
        ensure!(sas[0][extension] == true, "{sas}");
    }
    ensure!(trio.finish()?.spi_hints > 0, "no INVALID_SPI was sent");
    Ok(())
}
