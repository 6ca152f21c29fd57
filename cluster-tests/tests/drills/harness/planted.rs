//! Faults planted in the lab itself, for invariants that no member can be made to break.
//! `cluster-tests/run` runs them to verify that they are detected.

use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::{Capture, now};
use evergate_cluster_tests::checker::MARKER;
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED, inside};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};

#[drill(breaks(Invariant::Secrecy))]
fn traffic_in_the_clear() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let capture = Capture::start(&lab)?;
    // A route that bypasses the tunnel.
    lab.ip("peer1", "route add 10.10.2.0/24 via 192.0.2.2")?;
    let ends = (("peer1", &*inside(1)[0]), ("host", PROTECTED[0]));
    let flow = Flow::start(&lab, ends.0, ends.1, millis(5), 200)?;
    until(secs(10), "something arrives", || Ok(flow.arrived().0 > 0))?;
    capture.check(&[])?.verdict()
}

#[drill(breaks(Invariant::Sas))]
fn an_sa_that_is_made_anew() -> Result<()> {
    let duo = Duo::start(&Setup::new(V4))?;
    duo.peer.initiate(C1, C1)?;
    let before = duo.agree(1)?;
    duo.peer.terminate(C1)?;
    duo.peer.initiate(C1, C1)?;
    duo.keeps(&before)
}

#[drill(breaks(Invariant::Owner))]
fn a_gateway_with_two_owners() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})?;
    let other = trio.lab.add_peer(9)?;
    trio.up("g1")?;
    let since = now();
    trio.lab.ip(&other, "addr add 192.0.2.2/24 dev up0")?;
    let ping = ["ping", "-c", "1", "-W", "1", "-I", "192.0.2.2", "192.0.2.1"];
    // The answer goes to the other one.
    let _lost = trio.lab.exec(&other, &ping);
    let flow = trio.traffic(V4, 5)?;
    until(secs(10), "the member speaks", || Ok(flow.arrived().1 > 0))?;
    trio.has_one_owner_since(since)
}

/// Runs a flow in which a firewall sets the byte at this offset of each datagram to zero. The drill
/// asks nothing of the flow: it is judged all the same.
fn zero_byte(offset: usize) -> Result<()> {
    let lab = Lab::new(1500)?;
    let bit = 8 * (UDP_HEADER + offset);
    let rules = format!(
        "table ip fault {{ chain out {{ type filter hook output priority 0; \
         meta l4proto udp @th,{bit},8 set 0 counter; }}; }}"
    );
    lab.exec("host", &["nft", &rules])?;
    let _flow = Flow::start(
        &lab,
        ("host", "127.0.0.1"),
        ("host", "127.0.0.2"),
        millis(5),
        200,
    )?;
    until(secs(10), "some datagrams have passed", || {
        let listed = lab.exec("host", &["nft", "list", "table", "ip", "fault"])?;
        let packets = listed
            .split("packets ")
            .nth(1)
            .and_then(|rest| rest.split(' ').next());
        Ok(packets.and_then(|count| count.parse::<u32>().ok()) > Some(20))
    })
}

const UDP_HEADER: usize = 8;

#[drill(breaks(Invariant::Delivery))]
fn a_datagram_that_arrives_twice() -> Result<()> {
    let end_of_number = MARKER.len() + size_of::<u64>();
    zero_byte(end_of_number - 1)
}

#[drill(breaks(Invariant::Delivery))]
fn a_datagram_that_is_changed() -> Result<()> {
    zero_byte(100)
}
