//! Datagrams that are fragmented on their way into a child for a port or an ICMP type (RFC 4301
//! §7).

use super::datagram::{arrives, never_came};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::raw::socket;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType};
use std::net::UdpSocket;

/// The host behind the gateway and the peer, in both families.
const ENDS: [(&str, &str); 2] = [
    ("10.10.2.10", "10.10.1.1"),
    ("[fd00:10:2::10]", "[fd00:10:1::1]"),
];

/// The peer's connection, with these limits on its own side and on the gateway's.
fn limited(own: [&str; 2], other: [&str; 2]) -> Connection {
    let mut peer = Connection::peer(1, V4);
    for (side, limits) in [(&mut peer.local_ts, own), (&mut peer.remote_ts, other)] {
        for (selector, limit) in side.iter_mut().zip(limits) {
            selector.push_str(limit);
        }
    }
    peer
}

/// A member's connection, which must say what becomes of other traffic.
fn of_member(mut connection: Connection) -> Connection {
    connection.actions += "\npass_other_traffic = false";
    connection
}

/// Sends datagrams of several sizes to the port, and from it if `both_ways`.
fn carries(lab: &Lab, both_ways: bool) -> Result<()> {
    lab.sysctl("host", &["net.ipv4.ip_no_pmtu_disc=1"])?;
    for (near, far) in ENDS {
        let host = socket(lab, "host", &format!("{near}:5060"))?;
        let peer = socket(lab, "peer1", &format!("{far}:5060"))?;
        let closed = socket(lab, "peer1", &format!("{far}:5061"))?;
        for size in [1372, 1373, 1452, 1472, 4000] {
            let payload: Vec<u8> = (0..=250).cycle().take(size).collect();
            // It fails once after an ICMP error.
            let _ = host.send_to(&payload, closed.local_addr()?);
            arrives(&host, &peer, &payload)?;
            if both_ways {
                arrives(&peer, &host, &payload)?;
            }
            never_came(&closed, &payload)?;
        }
    }
    Ok(())
}

/// Uses raw sockets, since not every kernel has SCTP.
fn carries_sctp(lab: &Lab) -> Result<()> {
    let open = || {
        let family = AddressFamily::Inet;
        let flags = SockFlag::SOCK_CLOEXEC;
        let raw = nix::sys::socket::socket(family, SockType::Raw, flags, SockProtocol::Sctp)?;
        Ok(UdpSocket::from(raw))
    };
    let host = lab.on("host", open)?;
    let peer = lab.on("peer1", open)?;
    peer.set_read_timeout(Some(secs(1)))?;
    let packet = 5060_u16.to_be_bytes().repeat(730);
    until(secs(20), "a large SCTP packet arrives", || {
        host.send_to(&packet, "10.10.1.1:0")?;
        let mut buffer = [0; 2000];
        let len = peer.recv(&mut buffer)?;
        Ok(buffer[..len].ends_with(&packet))
    })
}

#[drill]
fn strongswan_gets_datagrams_of_every_size_for_its_port() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.peer = limited(["[udp/5060]"; 2], ["[udp]"; 2]);
    setup.gateway = of_member(setup.peer.mirrored());
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    carries(&duo.lab, false)?;
    duo.finish().map(drop)
}

#[drill]
fn two_members_carry_them_both_ways_and_by_icmp_type_too() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let mut theirs = limited(["[udp/5060]"; 2], ["[udp]"; 2]);
    for kind in ["[icmp/8]", "[icmp/0]", "[sctp/5060]"] {
        theirs.local_ts.push(format!("10.10.1.1/32{kind}"));
        theirs.remote_ts.push(format!("10.10.2.0/24{kind}"));
    }
    let gateway = Member::start(&lab, "gw", &[of_member(theirs.mirrored())], &[])?;
    let peer = Member::start(&lab, "peer1", &[of_member(theirs)], &[])?;
    peer.initiate(C1, C1)?;
    carries(&lab, true)?;
    for size in ["1450", "5000"] {
        let ping = [
            "ping",
            "-c",
            "1",
            "-W",
            "1",
            "-M",
            "dont",
            "-s",
            size,
            "10.10.1.1",
        ];
        until(secs(20), "a large ping is answered", || {
            lab.exec("host", &ping).map(|_| true)
        })?;
    }
    carries_sctp(&lab)?;
    drop((gateway, peer));
    lab.passed();
    Ok(())
}
