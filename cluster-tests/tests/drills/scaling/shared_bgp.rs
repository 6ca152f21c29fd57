//! BGP in a tunnel that ends at a shared address (invariant 8).

use anyhow::{Context, ensure};
use evergate_cluster_tests::bgp::{self, Daemon, FAR, Routers};
use evergate_cluster_tests::cluster::{MEMBERS, Pace, host};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::ecmp::{Ecmp, Gateways};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Lab, PROTECTED};
use evergate_cluster_tests::member::WITH_FENCER;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};

const NETWORK: &str = "10.7.0.0/16";

const BIRDS: Routers = Routers {
    ours: Daemon::Bird,
    far: Daemon::Bird,
    helps: true,
    bfd: false,
};

/// Starts siblings and a peer for a tunnel interface without `blackholes`.
fn start() -> Result<Ecmp> {
    let mut site = Ecmp::peer(1);
    bgp::use_interface(&mut site);
    let serve = |_: &Lab, served: &mut Connection| {
        *served = site.mirrored();
        Ok(())
    };
    let mut ecmp = Ecmp::unstarted(Pace::Patient, MEMBERS, Gateways::Shared, Esp::InUdp, serve)?;
    ecmp.trio.peer.load(&[site])?;
    bgp::prepare_far_router(&ecmp.trio.lab)?;
    ecmp.start(&[WITH_FENCER])?;
    Ok(ecmp)
}

fn traffic(lab: &Lab) -> Result<Flow> {
    Flow::start(lab, ("peer1", FAR), ("host", PROTECTED[0]), millis(10), 200)
}

/// Checks that the protected network can route the far site to member `n`.
fn carries(ecmp: &Ecmp, n: usize) -> Result<()> {
    let lab = &ecmp.trio.lab;
    until(secs(20), "the member routes into the tunnel", || {
        let route = lab.exec(&host(n), &["ip", "route", "get", FAR])?;
        ensure!(route.contains("dev aws1 "), "{route}");
        Ok(true)
    })?;
    ecmp.route_inner(NETWORK, &[n])?;
    let flow = traffic(lab)?;
    flow.runs(50, secs(10))?;
    ecmp.trio.lost_nothing(&flow.stop())
}

#[drill]
fn learnt_routes_follow_the_sa_and_every_member_relays() -> Result<()> {
    let mut ecmp = start()?;
    // The connection's first gateway would get the routes without a look at the SA.
    let owner = ecmp.trio.active("g2")?;
    ecmp.route_outer(&[owner])?;
    ecmp.trio.peer.initiate(C1, C1)?;
    let birds = BIRDS.start_for(&ecmp.trio, owner)?;
    let others = [1, 2].map(|n| (owner + n) % MEMBERS);
    carries(&ecmp, owner)?;
    others.iter().try_for_each(|n| carries(&ecmp, *n))?;

    let flow = traffic(&ecmp.trio.lab)?;
    flow.runs(20, secs(10))?;
    ecmp.trio.members[owner].kill9()?;
    ecmp.route_outer(&others)?;
    let successor = ecmp.trio.active("g2")?;
    bgp::has_session(&ecmp.trio.lab, successor)?;
    let standby = others.into_iter().find(|n| *n != successor);
    ecmp.route_inner(NETWORK, &[standby.context("no standby")?])?;
    until(secs(60), "the inherited routes have ended", || {
        let show = ["ip", "route", "show", "proto", "184"];
        Ok(ecmp.trio.lab.exec(&host(successor), &show)?.is_empty())
    })?;
    flow.stop().has_no_duplicate()?;
    others.iter().try_for_each(|n| carries(&ecmp, *n))?;
    drop(birds);
    ecmp.trio.finish().map(drop)
}
