//! A hundred peers on six virtual gateways, and one of three members dies: first a follower, then
//! the leader. The survivors' gateways are unaffected, and the dead member's are spread over both.

use anyhow::{Context, ensure};
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

const GATEWAYS: usize = 6;
const PEERS: usize = 100;
/// With a hundred peers on one small machine, an election may outlast 350 ms leases.
/// `failover::takeover` covers the gap with those leases.
const PACE: Pace = Pace::Patient;
/// Peers whose traffic runs all the time: two of each gateway.
const WATCHED: usize = 2 * GATEWAYS;
/// The exchange type (RFC 7296 §3.1).
const INFORMATIONAL: u8 = 37;

/// Returns gateway `n`. The first is the default gateway.
fn gateway(n: usize) -> Gateway {
    if n == 0 {
        return Gateway::usual();
    }
    Gateway {
        name: format!("g{}", n + 1),
        outer: vec![format!("{}/24", outer(n))],
        inner: vec![format!("{}/24", inner(n))],
    }
}

fn outer(gateway: usize) -> String {
    match gateway {
        0 => V4.outer(2),
        n => format!("192.0.2.{}", 240 + n),
    }
}

fn inner(gateway: usize) -> String {
    match gateway {
        0 => "10.10.2.1".to_owned(),
        n => format!("10.10.2.{}", 240 + n),
    }
}

/// The gateway of a peer.
fn gateway_of(peer: usize) -> usize {
    peer % GATEWAYS
}

/// A peer's protected address, and its counterpart behind the gateways.
fn protects(peer: usize) -> (String, String) {
    let of = gateway_of(peer);
    (format!("10.20.{of}.{peer}"), format!("10.30.0.{peer}"))
}

/// Every peer has an address, an identity and networks of its own.
fn connection(peer: usize) -> Connection {
    let (near, far) = protects(peer);
    Connection {
        name: format!("p{peer}"),
        local: format!("192.0.2.{}", 101 + peer),
        remote: outer(gateway_of(peer)),
        local_id: format!("p{peer}.test"),
        remote_id: format!("g{}.test", gateway_of(peer) + 1),
        local_ts: vec![format!("{near}/32")],
        remote_ts: vec![format!("{far}/32")],
        ..Connection::peer(1, V4)
    }
}

/// Sets up addresses and routes for all peers.
fn network(trio: &Trio) -> Result<()> {
    for peer in 0..PEERS {
        let (near, far) = protects(peer);
        let local = connection(peer).local;
        trio.lab
            .ip("peer1", &format!("addr add {local}/24 dev up0"))?;
        trio.lab
            .ip("peer1", &format!("addr add {near}/32 dev lo"))?;
        trio.lab.ip("host", &format!("addr add {far}/32 dev lo"))?;
    }
    for n in 0..GATEWAYS {
        let route = format!("route add 10.20.{n}.0/24 via {}", inner(n));
        trio.lab.ip("host", &route)?;
    }
    for n in 0..MEMBERS {
        let host = evergate_cluster_tests::cluster::host(n);
        trio.lab
            .ip(&host, "route add 10.30.0.0/24 via 10.10.2.10")?;
    }
    Ok(())
}

/// Three members that serve six gateways for a hundred peers, all of them established from one
/// charon.
fn hundred() -> Result<Trio> {
    let gateways: Vec<Gateway> = (0..GATEWAYS).map(gateway).collect();
    let mut trio = Trio::start(PACE, Esp::InUdp, &gateways, |_| {})?;
    network(&trio)?;
    let connections: Vec<Connection> = (0..PEERS).map(connection).collect();
    let more: String = connections.iter().map(|c| c.mirrored().toml()).collect();
    let path = trio.members[0].dir().join("evergate.toml");
    std::fs::write(&path, std::fs::read_to_string(&path)? + &more)?;
    trio.members[0].ctl(&["config", "apply", path.to_str().context("path")?])?;
    trio.peer.load(&connections)?;
    spread(&mut trio, &[2, 2, 2])?;
    let peer = &trio.peer;
    std::thread::scope(|scope| -> Result<()> {
        let part = |from: usize| {
            move || -> Result<()> {
                for n in (from..PEERS).step_by(4) {
                    let name = format!("p{n}");
                    peer.initiate(&name, &name).context(name)?;
                }
                Ok(())
            }
        };
        let parts: Vec<_> = (0..4).map(|n| scope.spawn(part(n))).collect();
        for part in parts {
            part.join().map_err(|_| anyhow::anyhow!("a thread"))??;
        }
        Ok(())
    })?;
    Ok(trio)
}

/// Waits until all gateways are served and the per-member counts, in ascending order, match
/// `expected`. Returns each gateway's owner.
fn spread(trio: &mut Trio, expected: &[usize]) -> Result<Vec<usize>> {
    let mut served = Vec::new();
    until(secs(60), "gateways are spread", || {
        served.clear();
        for n in 0..GATEWAYS {
            served.push(trio.active(&gateway(n).name)?);
        }
        let mut counts = BTreeMap::<usize, usize>::new();
        for member in &served {
            *counts.entry(*member).or_default() += 1;
        }
        let mut counts: Vec<usize> = counts.into_values().collect();
        counts.sort_unstable();
        if counts != expected {
            // Polling is the main load on a small machine.
            std::thread::sleep(millis(500));
            anyhow::bail!("{served:?}");
        }
        Ok(true)
    })?;
    Ok(served)
}

/// Waits until the members together name the same SAs as the peer, each SA one member only, and
/// returns them.
fn agree(trio: &Trio, running: &BTreeSet<usize>) -> Result<Spis> {
    let mut agreed = Spis::default();
    until(secs(30), "all agree on the SAs", || {
        agreed = Spis::of(&trio.members[*running.first().context("nobody runs")?].sas()?);
        let peer = Spis::of(&trio.peer.sas()?).mirrored();
        let have = agreed.child.len();
        let of = peer.child.len();
        ensure!(agreed == peer && have == PEERS, "{have} beside {of}");
        Ok(true)
    })?;
    Ok(agreed)
}

fn traffic(trio: &Trio, peer: usize, interval: u64) -> Result<Flow> {
    let (near, far) = protects(peer);
    let ends = (("peer1", near.as_str()), ("host", far.as_str()));
    Flow::start(&trio.lab, ends.0, ends.1, millis(interval), 200)
}

/// The address of a gateway that this frame announces: an ARP message about itself.
fn announced(frame: &[u8]) -> Option<Ipv4Addr> {
    let arp = frame.get(12..14)? == [0x08, 0x06];
    let sender: [u8; 4] = frame.get(28..32)?.try_into().ok()?;
    (arp && frame.get(38..42)? == sender).then(|| sender.into())
}

/// Waits until the gateways' address announcements have finished. They are repeated, with a final
/// interval of 3.5 seconds.
fn all_announced(trio: &Trio) -> Result<()> {
    const QUIET: u64 = 6_000_000;
    until(secs(60), "the announcements are over", || {
        let frames = trio.capture.so_far()?;
        let mut last = frames.iter().rev();
        let last = last.find(|(_, frame)| announced(frame).is_some());
        Ok(last.is_none_or(|(at, _)| now() > at + QUIET))
    })
}

/// Observations after a member's death.
struct Death {
    /// The interval from the kill to the next action (microseconds of Unix time).
    during: std::ops::Range<u64>,
    /// The gateways it served.
    moved: BTreeSet<usize>,
    /// The addresses that were announced.
    announced: BTreeSet<Ipv4Addr>,
}

/// Kills the member that leads, or another one, under the traffic of some peers of every gateway.
fn one_dies(trio: &mut Trio, leads: bool, spis: &Spis) -> Result<Death> {
    let served = spread(trio, &[2, 2, 2])?;
    all_announced(trio)?;
    let flows = (0..WATCHED)
        .map(|peer| traffic(trio, peer, 20))
        .collect::<Result<Vec<_>>>()?;
    for flow in &flows {
        flow.runs(25, secs(20))?;
    }
    let leader = trio.leader()?;
    let dead = if leads {
        leader
    } else {
        (leader + 1) % MEMBERS
    };
    let killed = now();
    trio.members[dead].kill9()?;
    let after = spread(trio, &[3, 3])?;
    for flow in &flows {
        flow.runs(50, secs(20))?;
    }
    let moved: BTreeSet<usize> = (0..GATEWAYS).filter(|n| served[*n] == dead).collect();
    let mut longest = Duration::ZERO;
    let mut still = Duration::ZERO;
    for (peer, flow) in flows.into_iter().enumerate() {
        let report = flow.stop();
        let gap = report.forth.longest_outage.max(report.back.longest_outage);
        report.has_no_duplicate()?;
        if moved.contains(&gateway_of(peer)) {
            longest = longest.max(gap);
        } else {
            still = still.max(gap);
            report
                .is_lossless()
                .with_context(|| format!("m{} died (leader: {leads}), peer {peer}", dead + 1))?;
        }
    }
    eprintln!(
        "m{} died (leader: {leads}): moved gateways rested for {longest:?}, others for {still:?}",
        dead + 1
    );
    assert!(longest < PACE.longest_gap(), "{longest:?}");
    for n in (0..GATEWAYS).filter(|n| !moved.contains(n)) {
        assert_eq!(after[n], served[n], "gateway {} moved", n + 1);
    }
    let survivors = (0..MEMBERS).filter(|n| *n != dead).collect();
    agree(trio, &survivors)?.are_still(spis)?;
    let during = killed..now();
    let frames = trio.capture.so_far()?;
    let announced = frames
        .iter()
        .filter(|(at, _)| during.contains(at))
        .filter_map(|(_, frame)| announced(frame))
        .collect();
    trio.start_again(dead)?;
    Ok(Death {
        during,
        moved,
        announced,
    })
}

#[drill(everything, timed, long)]
fn only_the_dead_members_gateways_move_and_they_are_spread() -> Result<()> {
    let mut trio = hundred()?;
    let all: BTreeSet<usize> = (0..MEMBERS).collect();
    let spis = agree(&trio, &all)?;
    let established = now();
    let mut deaths = Vec::new();
    for leads in [false, true] {
        deaths.push(one_dies(&mut trio, leads, &spis)?);
    }
    spread(&mut trio, &[2, 2, 2])?;
    agree(&trio, &all)?.are_still(&spis)?;
    everyone_has_traffic(&trio)?;
    let found = trio.finish()?;
    found.nobody_authenticated_after(established)?;
    for death in deaths {
        for n in 0..GATEWAYS {
            let address: IpAddr = outer(n).parse()?;
            let IpAddr::V4(v4) = address else { continue };
            let moved = death.moved.contains(&n);
            assert_eq!(death.announced.contains(&v4), moved, "announced: {address}");
            if !moved {
                let anew: Vec<_> = found
                    .times
                    .iter()
                    .filter(|t| death.during.contains(&t.0) && t.1 == address)
                    .collect();
                // The few peers with traffic get health probes. A takeover addresses every peer.
                let is_probe = |t: &&(u64, IpAddr, u8, bool)| (t.2, t.3) == (INFORMATIONAL, false);
                let are_probes = anew.iter().all(is_probe) && anew.len() < PEERS / GATEWAYS;
                assert!(are_probes, "{address} said {anew:?}");
            }
        }
    }
    Ok(())
}

/// Some packets of every peer, both ways.
fn everyone_has_traffic(trio: &Trio) -> Result<()> {
    let peers: Vec<usize> = (0..PEERS).collect();
    for some in peers.chunks(20) {
        let flows = some
            .iter()
            .map(|peer| traffic(trio, *peer, 50))
            .collect::<Result<Vec<_>>>()?;
        for (peer, flow) in some.iter().zip(&flows) {
            flow.runs(5, secs(20))
                .with_context(|| format!("peer {peer}"))?;
        }
    }
    Ok(())
}
