//! Other activity on a cluster's hosts: routing packets for peers that another member serves,
//! reaching each other regardless of protected prefixes, and running programs that remove what
//! members need.

use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio, host};
use evergate_cluster_tests::connection::{Connection, Plane};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family::V4, PROTECTED};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};

const G: &str = "g1";

fn start(change: impl Fn(&mut Connection)) -> Result<Trio> {
    Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], change)
}

fn carries(trio: &Trio) -> Result<()> {
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(20))?;
    flow.stop().has_no_duplicate()
}

/// A catch-all selector also covers the cluster network and the gateway's network.
#[drill]
fn members_reach_each_other_whatever_is_protected() -> Result<()> {
    let mut trio = start(|peer| peer.local_ts = vec!["0.0.0.0/0".into()])?;
    for n in 0..MEMBERS {
        // As in many distributions, drop packets with no route back to their sender.
        let filter = "net.ipv4.conf.raft0.rp_filter=2";
        trio.lab.exec(&host(n), &["sysctl", "-qw", filter])?;
    }
    let spis = trio.up(G)?;
    carries(&trio)?;
    // The prefixes that members leave closed must not block cluster traffic.
    for member in &mut trio.members {
        member.kill9()?;
    }
    for member in &mut trio.members {
        member.spawn(&[])?;
    }
    trio.all_serve()?;
    trio.keeps(G, &spis)?;
    carries(&trio)?;
    trio.finish().map(drop)
}

/// The peer has its own address in the tunnel, which no policy can name, and its answers are routed
/// over a member that does not serve it. That member relays them, or drops them if its data plane
/// is the kernel.
#[drill]
fn what_another_member_protects_does_not_leave_in_the_clear() -> Result<()> {
    let mut trio = start(|peer| {
        peer.local = "%any".into();
        peer.local_ts.clear();
    })?;
    let active = trio.active(G)?;
    let other = (active + 1) % MEMBERS;
    let peer = V4.outer(1);
    let back = format!("route add {peer}/32 via 10.10.2.{}", 11 + other);
    trio.lab.ip("host", &back)?;
    trio.peer.initiate("c1", "c1")?;
    trio.agree(G, 1)?;
    let table = ["ip", "route", "show", "table", "220"];
    until(secs(20), "the other member protects the peer, too", || {
        let routes = trio.lab.exec(&host(other), &table)?;
        ensure!(routes.contains(&format!("blackhole {peer}")), "{routes}");
        Ok(true)
    })?;
    let ends = (("peer1", &*peer), ("host", PROTECTED[0]));
    let flow = Flow::start(&trio.lab, ends.0, ends.1, millis(5), 200)?;
    until(secs(20), "the host hears the peer", || {
        Ok(flow.arrived().0 >= 100)
    })?;
    match Plane::usual() {
        Plane::Userspace => {
            flow.runs(20, secs(20))?;
            flow.stop().has_no_duplicate()?;
        }
        Plane::Kernel => ensure!(flow.stop().back.received == 0, "answers took another way"),
    }
    trio.peer.terminate("c1")?;
    until(secs(20), "nobody protects the peer any more", || {
        let routes = trio.lab.exec(&host(other), &table)?;
        Ok(!routes.contains(&peer))
    })?;
    trio.finish().map(drop)
}

#[drill]
fn an_address_that_another_program_removes_is_put_back() -> Result<()> {
    let mut trio = start(|_| {})?;
    let spis = trio.up(G)?;
    let active = trio.active(G)?;
    for removes in ["192.0.2.2/24 dev up0", "10.10.2.1/24 dev in0"] {
        let del = format!("addr del {removes}");
        trio.lab.ip(&host(active), &del)?;
        until(secs(10), "the address is back", || {
            let all = trio.lab.exec(&host(active), &["ip", "-4", "addr"])?;
            Ok(removes.split(' ').next().is_some_and(|a| all.contains(a)))
        })?;
    }
    carries(&trio)?;
    ensure!(trio.active(G)? == active, "another one had to serve");
    trio.keeps(G, &spis)?;
    trio.finish().map(drop)
}

/// A member that loses its device can neither carry traffic nor get a new one.
#[drill]
fn a_member_that_loses_its_device_loses_its_gateway() -> Result<()> {
    let mut trio = start(|_| {})?;
    let spis = trio.up(G)?;
    let active = trio.active(G)?;
    trio.lab.ip(&host(active), "link del evergate0")?;
    until(secs(30), "another member serves", || {
        let others = (0..MEMBERS).filter(|n| *n != active);
        Ok(others
            .map(|n| trio.serves(n, G))
            .any(|s| s.unwrap_or(false)))
    })?;
    // It exits, because a new process makes a new device.
    trio.members[active].wait_for_end()?;
    carries(&trio)?;
    trio.start_again(active)?;
    trio.keeps(G, &spis)?;
    trio.finish().map(drop)
}
