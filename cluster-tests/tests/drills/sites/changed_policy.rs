//! Policies that change under tunnels that are up, and one with many networks.

use crate::ike::establish::both_families;
use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::{V4, V6};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, secs, until};

/// Applies a document, and returns what `ctl` says.
fn apply(duo: &Duo, document: &str, options: &[&str]) -> Result<String> {
    let path = duo.lab.dir().join("changed.toml");
    std::fs::write(&path, document)?;
    let command = ["config", "apply", path.to_str().context("path")?];
    duo.member.ctl(&[&command[..], options].concat())
}

fn without_ipv6(mut connection: Connection) -> Connection {
    connection.local_ts.truncate(1);
    connection.remote_ts.truncate(1);
    connection
}

/// The number of remote networks in the Child SAs that send.
fn networks(duo: &Duo) -> Result<usize> {
    let children = duo.member.sas()?.into_iter().flat_map(|sa| sa.children);
    let live = children.filter(|child| child.installed);
    Ok(live.map(|child| child.remote_ts.len()).sum())
}

/// It comes with the next rekey, and at once where the child is to stay up.
#[drill]
fn an_added_network_is_carried() -> Result<()> {
    for action in ["none", "start"] {
        let mut setup = Setup::new(V4);
        setup.gateway.actions = format!("start_action = \"{action}\"");
        let wider = setup.gateway.toml();
        setup.gateway = without_ipv6(setup.gateway);
        let duo = Duo::start(&setup)?;
        if action == "none" {
            duo.member.initiate(C1, C1)?;
        }
        let before = duo.agree_on(1, |now| now.child.len() == 1)?;
        apply(&duo, &wider, &[])?;
        if action == "none" {
            duo.member.rekey_child(C1)?;
        }
        until(secs(60), "both networks", || Ok(networks(&duo)? == 2))?;
        // After a rekey, the peer routes the new network only once the old Child SA is gone.
        for family in [V6, V4] {
            duo.traffic(family, 5)?.runs(20, secs(20))?;
        }
        ensure!(duo.spis()?.ike == before.ike);
        duo.finish()?;
    }
    Ok(())
}

#[drill]
fn sas_that_belong_to_nothing_are_listed_and_closed() -> Result<()> {
    let setup = Setup::new(V4);
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let narrower = without_ipv6(setup.gateway.clone()).toml();
    let removed = narrower.replace("connections.c1", "connections.other");
    let forced = &["--force"][..];
    for (document, options, listed, left) in [
        (narrower, &[][..], "that its child \"c1\" does not allow", 1),
        (removed, forced, "the SA's connection is not configured", 0),
    ] {
        let before = duo.spis()?;
        let said = apply(&duo, &document, &["--dry-run"])?;
        ensure!(said.contains(listed), "{said}");
        duo.keeps(&before)?;
        let said = apply(&duo, &document, options)?;
        ensure!(said.contains(listed), "{said}");
        until(secs(20), "the SAs are closed", || {
            let now = Spis::of(&duo.peer.sas()?);
            Ok((now.ike.len(), now.child.len(), networks(&duo)?) == (left, 0, 0))
        })?;
    }
    ensure!(Spis::of(&duo.peer.sas()?) == Spis::default());
    duo.finish().map(drop)
}

#[drill]
fn a_hundred_networks_fit_into_one_child_sa() -> Result<()> {
    let mut setup = Setup::new(V4);
    let more = (0..98).map(|n| format!("10.20.{n}.0/24"));
    setup.gateway.local_ts.splice(0..0, more);
    setup.peer = setup.gateway.mirrored();
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    duo.member.rekey_child(C1)?;
    duo.agree_on(1, |now| now.child.is_disjoint(&first.child))?;
    let children = duo.member.sas()?.into_iter().flat_map(|sa| sa.children);
    let counts: Vec<usize> = children.map(|child| child.local_ts.len()).collect();
    ensure!(counts.iter().all(|count| *count == 100), "{counts:?}");
    both_families(&duo)?;
    duo.finish().map(drop)
}
