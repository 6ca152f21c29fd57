//! Any member takes any packet: a shared address behind ECMP routers, and a network that follows a
//! move late.

use crate::ike::mobike::relocate;
use crate::ike::tcp::{falls_back, only_tcp};
use anyhow::{Context, ensure};
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::checker::MARKER;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::ecmp::{ADDRESS, Ecmp, Gateways, WindowsClients};
use evergate_cluster_tests::flow::{Flow, Report};
use evergate_cluster_tests::lab::{BEHIND_NAT, Family::V4, Lab, PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::process::{Process, output};
use evergate_cluster_tests::raw::{self, Random};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, Verdict, millis, secs, until};
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::{fs, thread};

const G: &str = "g1";
const ALL: [usize; MEMBERS] = [0, 1, 2];

/// So many that a member is left without one in fewer than one of 5,000 runs.
const BRANCHES: u8 = 24;

/// The payload of a UDP datagram that fills the tunnel's MTU of 1,400 bytes.
const FULL: usize = 1372;

/// Traffic on every branch, on some with packets at the MTU.
struct Traffic(Vec<Flow>);

impl Traffic {
    fn start(ecmp: &Ecmp) -> Result<Self> {
        let flow = |n| ecmp.branch_traffic(n, millis(100), if n < 4 { FULL } else { 100 });
        Ok(Self((0..BRANCHES).map(flow).collect::<Result<_>>()?))
    }

    /// Waits until three more datagrams have arrived each way on every branch.
    fn runs(&self) -> Result<()> {
        let before: Vec<_> = self.0.iter().map(Flow::arrived).collect();
        until(secs(30), "traffic arrives on every branch", || {
            for (n, (flow, before)) in self.0.iter().zip(&before).enumerate() {
                let (forth, back) = flow.arrived();
                ensure!(forth >= before.0 + 3 && back >= before.1 + 3, "not on b{n}");
            }
            Ok(true)
        })
    }

    fn stop(self) -> Vec<Report> {
        let stop = |flow: Flow| thread::spawn(move || flow.stop());
        let stopping: Vec<_> = self.0.into_iter().map(stop).collect();
        let reports = stopping.into_iter().map(thread::JoinHandle::join);
        reports.map(|r| r.expect("it does not panic")).collect()
    }
}

/// A capture of the network between the members.
struct ClusterLink {
    tcpdump: Process,
    file: String,
}

impl ClusterLink {
    fn watch(lab: &Lab) -> Result<Self> {
        let file = lab.dir().join("members.pcap").display().to_string();
        let namespace = lab.namespace("gw");
        let log = lab.dir().join("members.log");
        let line = format!("ip netns exec {namespace} tcpdump -i raft -Z root -w {file}");
        let tcpdump = Process::start(&Vec::from_iter(line.split(' ')), &[], &log)?;
        until(secs(10), "tcpdump listens", || {
            Ok(fs::read_to_string(&log)?.contains("listening on"))
        })?;
        Ok(Self { tcpdump, file })
    }

    fn carried_no_cleartext(mut self) -> Result<()> {
        self.tcpdump.stop(Signal::SIGINT)?;
        let size = fs::metadata(&self.file)?.len();
        ensure!(size > 50_000, "only {size} bytes were captured");
        let found = output(&["grep", "-qaF", str::from_utf8(MARKER)?, &self.file], &[])?;
        ensure!(found.status.code() == Some(1), "cleartext between members");
        Ok(())
    }
}

/// Waits until member `through` knows all live SAs of a peer and they satisfy `so`, and returns
/// them from the peer's view.
fn agreed(
    ecmp: &Ecmp,
    through: usize,
    peer: &impl Endpoint,
    so: impl Fn(&Spis) -> bool,
) -> Result<Spis> {
    let mut own = Spis::default();
    until(secs(60), "both sides agree on their SAs", || {
        own = Spis::of(&peer.sas()?);
        let known = Spis::of(&ecmp.trio.sas_of(through)?).mirrored();
        let are_known = own.ike.is_subset(&known.ike) && own.child.is_subset(&known.child);
        let is_whole = !own.ike.is_empty() && own.child.len() == own.ike.len();
        ensure!(are_known && is_whole && so(&own), "{own:x?}\n{known:x?}");
        Ok(true)
    })?;
    Ok(own)
}

/// Waits until `traffic` passes without one relayed ESP packet.
fn settles(ecmp: &Ecmp, traffic: impl Fn() -> Result<()>) -> Result<()> {
    until(secs(30), "no ESP is relayed", || {
        let before = ecmp.relayed(&ALL, "esp")?;
        traffic()?;
        Ok(ecmp.relayed(&ALL, "esp")? == before)
    })
}

/// Sends ESP and IKE with unknown SPIs to every member, and checks that none of it is relayed.
fn a_flood_stays_where_it_arrives(ecmp: &Ecmp) -> Result<()> {
    const EACH: u8 = 50;
    /// An INFORMATIONAL request of 64 bytes, from its SPIs to the header of its SK payload.
    const REQUEST: [u8; 16] = [46, 0x20, 37, 8, 0, 0, 0, 2, 0, 0, 0, 64, 0, 0, 0, 36];
    let relayed = || -> Result<_> { Ok([ecmp.relayed(&ALL, "esp")?, ecmp.relayed(&ALL, "ike")?]) };
    let unknown = |n: usize| ecmp.counted(&[n], "/data_plane/drops/unknown_spi");
    let before = relayed()?;
    let mut random = Random(45);
    let mut dropped = Vec::new();
    for n in ALL {
        dropped.push(unknown(n)?);
        let socket = raw::socket(&ecmp.trio.lab, "peer1", "192.0.2.1:0")?;
        let port = socket.local_addr()?.port();
        ecmp.pin(&format!("from 192.0.2.1 ipproto udp sport {port}"), n)?;
        for _ in 0..EACH {
            let ike = [
                vec![0; 4],
                random.bytes(16),
                REQUEST.into(),
                random.bytes(32),
            ];
            socket.send_to(&ike.concat(), (ADDRESS, 4500))?;
            socket.send_to(&random.bytes(64), (ADDRESS, 4500))?;
        }
    }
    for n in ALL {
        until(secs(20), "the unknown SPIs are counted", || {
            Ok(unknown(n)? >= dropped[n] + u64::from(EACH))
        })?;
    }
    assert_eq!(relayed()?, before, "relayed ESP and IKE");
    Ok(())
}

/// Has the outer router give every flow to another member, and waits until all SAs have followed.
fn rehash(ecmp: &Ecmp, before: &BTreeMap<String, usize>) -> Result<BTreeMap<String, usize>> {
    let relayed = ecmp.relayed(&ALL, "esp")?;
    ecmp.route_outer(&[1, 2, 0])?;
    let next = |(peer, n): (&String, &usize)| (peer.clone(), (n + 1) % MEMBERS);
    let wanted: BTreeMap<_, _> = before.iter().map(next).collect();
    until(secs(30), "the SAs have followed their packets", || {
        let owners = ecmp.owners(0)?;
        ensure!(owners == wanted, "{owners:?} after {before:?}");
        Ok(true)
    })?;
    ensure!(ecmp.relayed(&ALL, "esp")? > relayed, "no ESP was relayed");
    ensure!(
        ecmp.relayed(&ALL, "protected")? > 0,
        "no answer was relayed"
    );
    Ok(wanted)
}

#[drill]
fn peers_of_a_shared_address_spread_follow_their_packets_and_survive_a_kill() -> Result<()> {
    let for_windows = |lab: &Lab, all: &mut Connection| {
        WindowsClients::tables(lab).map(|tables| all.tables = tables)
    };
    let pace = Pace::Patient;
    let shared = Gateways::Shared;
    let mut ecmp = Ecmp::unstarted(pace, MEMBERS, shared, Esp::Plain, for_windows)?;
    let laptop = ecmp.add_peer_behind_nat(3)?;
    ecmp.start(&[])?;
    ecmp.connect_branches(BRANCHES)?;
    let windows = WindowsClients::connect(&ecmp.trio.lab, &laptop, 1)?;
    let first = agreed(&ecmp, 0, &ecmp.trio.peer, |_| true)?;
    let established = now();
    let owners = ecmp.owners(0)?;
    let serving: BTreeSet<_> = owners.values().collect();
    let is_complete = owners.len() == usize::from(BRANCHES) + 1;
    ensure!(is_complete && serving.len() == MEMBERS, "{owners:?}");

    let link = ClusterLink::watch(&ecmp.trio.lab)?;
    let traffic = Traffic::start(&ecmp)?;
    settles(&ecmp, || traffic.runs())?;
    a_flood_stays_where_it_arrives(&ecmp)?;
    let owners = rehash(&ecmp, &owners)?;
    settles(&ecmp, || traffic.runs())?;
    windows.are_answered()?;
    link.carried_no_cleartext()?;
    let peer = &ecmp.trio.peer;
    agreed(&ecmp, 0, peer, |_| true)?.are_still(&first)?;
    peer.rekey_child("b0")?;
    peer.rekey_ike("b1")?;
    let rekeyed = agreed(&ecmp, 0, peer, |now| {
        let is_complete = now.ike.len() == first.ike.len();
        is_complete && now.child != first.child && now.ike != first.ike
    })?;
    traffic.runs()?;
    for (n, report) in traffic.stop().iter().enumerate() {
        let lossless = ecmp.trio.lost_nothing(report);
        lossless.with_context(|| format!("b{n}"))?;
    }

    // The routers hash anew without the dead member, so packets of the others change their way too.
    let leader = ecmp.trio.leader()?;
    let [dead, other] = [1, 2].map(|n| (leader + n) % MEMBERS);
    ecmp.trio.members[dead].kill9()?;
    ecmp.route(&[leader, other])?;
    let traffic = Traffic::start(&ecmp)?;
    traffic.runs()?;
    windows.are_answered()?;
    for (n, report) in traffic.stop().iter().enumerate() {
        let verdict = if owners[&format!("b{n}.test")] == dead {
            report.has_no_duplicate()
        } else {
            ecmp.trio.lost_nothing(report)
        };
        verdict.with_context(|| format!("b{n} after the kill"))?;
    }
    agreed(&ecmp, leader, &ecmp.trio.peer, |_| true)?.are_still(&rekeyed)?;
    drop(windows);
    ecmp.trio.finish()?.nobody_authenticated_after(established)
}

/// Starts traffic between peer number `n` and the protected host, and waits until it arrives.
fn traffic_of(ecmp: &Ecmp, n: u8) -> Result<Flow> {
    let host = format!("peer{n}");
    let [own, _] = inside(n);
    let a = (host.as_str(), own.as_str());
    let b = ("host", PROTECTED[0]);
    let flow = Flow::start(&ecmp.trio.lab, a, b, millis(40), 200)?;
    flow.runs(3, secs(30))?;
    Ok(flow)
}

/// Waits until member `wanted` serves peer number `n`.
fn is_served_by(ecmp: &Ecmp, n: u8, wanted: usize) -> Result<()> {
    until(secs(30), "the SA is where its packets arrive", || {
        let owners = ecmp.owners(wanted)?;
        let owner = owners.get(&format!("peer{n}.test"));
        ensure!(owner == Some(&wanted), "peer{n}: {owners:?}");
        Ok(true)
    })
}

/// Initiates to `peer1` twice, with its answers at two members. At least one is not the initiator.
fn answers_reach_the_initiator(ecmp: &Ecmp) -> Result<()> {
    let before = ecmp.relayed(&ALL, "ike")?;
    let peer = &ecmp.trio.peer;
    for arrival in [0, 1] {
        ecmp.pin("from 192.0.2.1", arrival)?;
        ecmp.trio.members[2].initiate(C1, C1)?;
        agreed(ecmp, 2, peer, |_| true)?;
        traffic_of(ecmp, 1)?.stop().is_lossless()?;
        peer.terminate(C1)?;
        until(secs(20), "the SA has ended", || {
            Ok(ecmp.trio.sas_of(2)?.is_empty())
        })?;
    }
    ensure!(ecmp.relayed(&ALL, "ike")? > before, "no IKE was relayed");
    Ok(())
}

#[drill]
fn nat_tcp_mobike_and_initiated_peers_work_on_a_shared_address() -> Result<()> {
    let pace = Pace::Patient;
    let shared = Gateways::Shared;
    let mut ecmp = Ecmp::unstarted(pace, MEMBERS, shared, Esp::InUdp, |_, all| {
        all.enable_tcp = "fallback";
        all.tables = Ecmp::peer(1).mirrored().toml();
        Ok(())
    })?;
    let hosts = [
        ecmp.add_peer_behind_nat(3)?,
        ecmp.add_peer(4)?,
        ecmp.add_peer(5)?,
    ];
    ecmp.start(&[])?;
    answers_reach_the_initiator(&ecmp)?;

    let lab = &ecmp.trio.lab;
    let [mut hidden, mut mobile, mut firewalled] = [3, 4, 5].map(Ecmp::peer);
    hidden.local = BEHIND_NAT.into();
    (mobile.local, mobile.mobike) = ("%any".into(), true);
    falls_back(&mut firewalled);
    // Otherwise strongSwan may prefer it.
    lab.ip(&hosts[1], "addr del 2001:db8::4/64 dev up0")?;
    only_tcp(lab, &hosts[2])?;
    let hidden = StrongSwan::start(lab, &hosts[0], Esp::InUdp, &[hidden])?;
    let mobile = StrongSwan::start(lab, &hosts[1], Esp::InUdp, &[mobile])?;
    let firewalled = Member::start(lab, &hosts[2], &[firewalled], &[])?;
    ecmp.pin("from 192.0.2.3 ipproto udp dport 500", 0)?;
    ecmp.pin("from 192.0.2.3 ipproto udp dport 4500", 1)?;
    ecmp.pin("from 192.0.2.4", 1)?;
    ecmp.pin("from 192.0.2.104", 2)?;
    ecmp.pin("from 192.0.2.5", 2)?;
    let before = ecmp.relayed(&[1], "ike")?;
    hidden.initiate("c3", "c3")?;
    ensure!(
        ecmp.relayed(&[1], "ike")? > before,
        "IKE_AUTH went directly"
    );
    mobile.initiate("c4", "c4")?;
    firewalled.initiate("c5", "c5")?;
    let behind_nat = agreed(&ecmp, 0, &hidden, |_| true)?;
    let roaming = agreed(&ecmp, 1, &mobile, |_| true)?;
    let in_tcp = agreed(&ecmp, 2, &firewalled, |_| true)?;
    let established = now();
    let flows = [
        traffic_of(&ecmp, 3)?,
        traffic_of(&ecmp, 4)?,
        traffic_of(&ecmp, 5)?,
    ];
    is_served_by(&ecmp, 4, 1)?;
    is_served_by(&ecmp, 5, 2)?;

    relocate(lab, &hosts[1], 4, 104)?;
    // The first member resets the TCP connection, and gets the next one.
    ecmp.pin("from 192.0.2.5", 0)?;
    for (n, member) in [(3, 1), (4, 2), (5, 0)] {
        is_served_by(&ecmp, n, member)?;
    }
    settles(&ecmp, || flows.iter().try_for_each(|f| f.runs(3, secs(30))))?;
    let [through_nat, others @ ..] = flows.map(Flow::stop);
    ecmp.trio.lost_nothing(&through_nat)?;
    others.iter().try_for_each(Report::has_no_duplicate)?;
    agreed(&ecmp, 1, &hidden, |_| true)?.are_still(&behind_nat)?;
    // strongSwan's user-space ESP needs a new Child SA for its new address.
    let roamed = agreed(&ecmp, 2, &mobile, |_| true)?;
    roamed.ike_only().are_still(&roaming.ike_only())?;
    agreed(&ecmp, 0, &firewalled, |_| true)?.are_still(&in_tcp)?;
    firewalled.rekey_child("c5")?;
    agreed(&ecmp, 0, &firewalled, |now| now.child != in_tcp.child)?;
    drop((hidden, mobile, firewalled));
    let findings = ecmp.trio.finish()?;
    ensure!(findings.in_tcp > 0, "nothing was sent in TCP");
    findings.nobody_authenticated_after(established)
}

/// Cuts the path between the owner and the member at which all packets arrive.
fn relays_through_the_leader(ecmp: &mut Ecmp, branch: &str) -> Result<()> {
    let leader = ecmp.trio.leader()?;
    let [owner, other] = [1, 2].map(|n| (leader + n) % MEMBERS);
    if ecmp.trio.active(G)? != owner {
        ecmp.trio.move_to(leader, G, owner)?;
    }
    ecmp.route(&[other])?;
    let rules = format!(
        "table bridge pair {{ chain forward {{ type filter hook forward priority 0; \
         iifname rp{other} oifname rp{owner} drop; }}; }}"
    );
    let before = ecmp.relayed(&[leader], "esp")?;
    ecmp.trio.lab.exec("gw", &["nft", &rules])?;
    until(secs(30), "packets pass through the leader", || {
        ecmp.trio
            .lab
            .exec("host", &["ping", "-c1", "-W0.5", branch])?;
        Ok(ecmp.relayed(&[leader], "esp")? > before)
    })?;
    let heal = ["nft", "delete table bridge pair"];
    ecmp.trio.lab.exec("gw", &heal).map(drop)
}

#[drill(quick)]
fn a_planned_move_loses_nothing_while_the_network_follows_late() -> Result<()> {
    let pace = Pace::Patient;
    let ordinary = Gateways::Ordinary;
    let mut ecmp = Ecmp::unstarted(pace, MEMBERS, ordinary, Esp::Plain, |_, served| {
        *served = Ecmp::peer(1).mirrored();
        served.actions = "start_action = \"trap\"".into();
        Ok(())
    })?;
    ecmp.start(&[])?;
    let former = ecmp.trio.active(G)?;
    let [successor, third] = [1, 2].map(|n| (former + n) % MEMBERS);

    // The owner sees neither the first packet nor the peer's answers.
    ecmp.route(&[third])?;
    let [branch, _] = inside(1);
    until(secs(30), "a packet brings the tunnel up", || {
        let ping = ["ping", "-c1", "-W1", &branch];
        ecmp.trio.lab.exec("host", &ping).map(|_| true)
    })?;
    let first = ecmp.trio.agree(G, 1)?;
    let established = now();

    ecmp.route(&[former])?;
    let flow = ecmp.trio.traffic(V4, 20)?;
    flow.runs(10, secs(10))?;
    ecmp.trio.move_to(former, G, successor)?;
    // Five seconds, by when the former owner no longer has the address.
    flow.runs(250, secs(30))?;
    ecmp.trio.keeps(G, &first)?;
    ecmp.trio.peer.rekey_child(C1)?;
    let rekeyed = ecmp.trio.agree_on(G, 1, |now| now.child != first.child)?;
    flow.runs(10, secs(10))?;
    for kind in ["esp", "ike", "protected"] {
        ensure!(ecmp.relayed(&[former], kind)? > 0, "no {kind} was relayed");
    }
    for next_hop in [third, successor] {
        ecmp.route(&[next_hop])?;
        flow.runs(25, secs(10))?;
    }
    settles(&ecmp, || flow.runs(5, secs(10)))?;
    ecmp.trio.lost_nothing(&flow.stop())?;

    // The router's ICMP errors go to a member that did not send the packets.
    ecmp.route(&[third])?;
    ecmp.narrow_path(1380)?;
    until(secs(30), "the sender learns the path MTU", || {
        let lab = &ecmp.trio.lab;
        let large = ["ping", "-c1", "-W0.2", "-Mdo", "-s1360", &branch];
        ensure!(lab.exec("host", &large).is_err(), "the packet has passed");
        let route = lab.exec("host", &["ip", "route", "get", &branch])?;
        Ok(route.contains("mtu 13"))
    })?;
    ensure!(ecmp.trio.active(G)? == successor, "the gateway has moved");
    relays_through_the_leader(&mut ecmp, &branch)?;
    ecmp.trio.keeps(G, &rekeyed)?;
    ecmp.trio.finish()?.nobody_authenticated_after(established)
}
