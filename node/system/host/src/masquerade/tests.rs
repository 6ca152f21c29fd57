//! The sources that the kernel gives to datagrams. They go from this host to itself, and `lo`
//! stands for the output device.

use super::*;
use evergate_netns::in_namespace;
use std::{
    net::{SocketAddr, UdpSocket},
    process::Command,
    time::Duration,
};

const HOST: &str = "192.0.2.11";
const PROTECTED: &str = "10.2.0.10";
const INTERNET: &str = "198.51.100.1";

/// The source with which a datagram arrives, in a new flow.
fn seen(from: &str, to: &str) -> SocketAddr {
    let receiver = UdpSocket::bind((to, 0)).unwrap();
    receiver
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    let sender = UdpSocket::bind((from, 4500)).unwrap();
    sender
        .send_to(b"x", receiver.local_addr().unwrap())
        .unwrap();
    receiver.recv_from(&mut [0]).unwrap().1
}

fn source(from: &str, to: &str) -> String {
    seen(from, to).ip().to_string()
}

/// Two routed gateways, whose addresses end in their IDs.
fn two_gateways() -> Masquerade {
    for command in [
        "link set lo up",
        "addr add 192.0.2.11/32 dev lo",
        "route add local 10.0.0.0/8 dev lo",
        "route add local 198.51.100.0/24 dev lo",
    ] {
        let done = Command::new("ip").args(command.split(' ')).status();
        assert!(done.unwrap().success());
    }
    let gateway = |id: u32| {
        let sides = [
            ("192.0.2", AddressSide::Outer),
            ("10.2.0", AddressSide::Inner),
        ];
        let sources = sides.map(|(network, side)| GatewaySource {
            address: format!("{network}.{id}").parse().unwrap(),
            side,
            device: "lo".into(),
        });
        (GatewayId(id), Vec::from(sources))
    };
    let mut masquerade = Masquerade::new("t0");
    masquerade.set_settings(Some(MasqueradeSettings {
        all: true,
        interfaces: vec!["vpn0".into()],
        protected: vec!["10.2.0.0/24".parse().unwrap()],
        gateways: [1, 2].map(gateway).into(),
        ports: free_ports([500, 4500]),
    }));
    masquerade.set_sources(vec!["10.9.0.0/16".parse().unwrap()]);
    masquerade
}

#[test]
fn a_flow_gets_an_address_of_the_gateway_only_while_that_is_served() {
    in_namespace(|| {
        let mut masquerade = two_gateways();
        masquerade.apply().unwrap();
        assert_eq!(source("10.9.0.1", PROTECTED), HOST);
        assert!(seen("10.9.0.1", INTERNET).port() > 4500);
        masquerade.set_served([GatewayId(2)].into());
        masquerade.apply().unwrap();
        assert_eq!(source("10.9.0.2", PROTECTED), "10.2.0.2");
        assert_eq!(source("10.9.0.2", INTERNET), "192.0.2.2");
        assert!(seen("10.9.0.2", INTERNET).port() > 4500);
        assert_eq!(source("10.9.0.2", "10.3.0.1"), HOST);
        assert_eq!(source("10.8.0.1", PROTECTED), "10.8.0.1");
        masquerade.set_settings(None);
        masquerade.apply().unwrap();
        assert!(!crate::nftables::has_table("evergate-masquerade-t0"));
    });
}

#[test]
fn each_peer_gets_the_address_of_its_own_gateway() {
    in_namespace(|| {
        let one = GatewayId(1);
        let two = GatewayId(2);
        let host = |n: u8| format!("10.9.0.{n}/32").parse::<IpNet>().unwrap();
        let mut masquerade = two_gateways();
        masquerade.set_served([one, two].into());
        masquerade.apply().unwrap();
        masquerade.note_peer(one, "10.9.0.0/24".parse().unwrap(), true);
        // While an IKE SA is rekeyed, two have its address.
        for n in [1, 2, 2, 3] {
            masquerade.note_peer(two, host(n), true);
        }
        masquerade.apply().unwrap();
        assert_eq!(source("10.9.0.1", PROTECTED), "10.2.0.2");
        masquerade.note_peer(two, host(2), false);
        masquerade.note_peer(two, host(3), false);
        for _ in 0..2 {
            masquerade.apply().unwrap();
            assert_eq!(source("10.9.0.2", PROTECTED), "10.2.0.2");
            assert_eq!(source("10.9.0.3", PROTECTED), "10.2.0.1");
            assert_eq!(source("10.9.1.1", PROTECTED), HOST);
            assert!(!masquerade.notice_loss());
            masquerade.table.lose();
            assert!(masquerade.notice_loss());
        }
    });
}

#[test]
fn flows_get_the_longest_range_of_ports_that_the_gateway_does_not_use() {
    assert_eq!(free_ports([500, 4500]), (4501, 65_535));
    assert_eq!(free_ports([443]), (1024, 65_535));
    assert_eq!(free_ports([4500, 60_000, 65_535]), (4501, 59_999));
}
