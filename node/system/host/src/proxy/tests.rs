use super::*;
use crate::{DeadMan, DeadManConfig};
use evergate_netns::in_namespace;
use std::{process::Command, time::Duration};

fn ip(arguments: &str) -> String {
    let done = Command::new("ip")
        .args(arguments.split(' '))
        .output()
        .unwrap();
    assert!(done.status.success(), "{arguments}: {done:?}");
    String::from_utf8(done.stdout).unwrap()
}

fn make_link() {
    ip("link add lan0 type veth peer name lan1");
    ip("addr add 10.1.0.1/24 dev lan0");
    ip("addr add fd01::1/64 dev lan0 nodad");
    ip("link set lan0 up");
    ip("link set lan1 up");
}

#[test]
fn nothing_is_said_for_a_peer_while_the_gateway_is_silenced() {
    in_namespace(|| {
        make_link();
        let all = attachments();
        let guarded: Vec<IpAddr> = all.iter().map(|via| via.address.addr()).collect();
        let config = DeadManConfig {
            table: "evergate".into(),
            devices: vec!["lan0".into()],
        };
        let mut switch = DeadMan::install(config, &guarded).unwrap();
        assert!(
            switch.guards_packet_sockets(),
            "the test needs the egress hook of Linux 5.16"
        );
        for peer in ["10.1.0.200", "fd01::200"].map(|a| a.parse::<IpAddr>().unwrap()) {
            let via = all.iter().find(|via| via.address.contains(&peer)).unwrap();
            let proxy = NeighbourProxy::open(peer.is_ipv4()).unwrap();
            for (lease, leaves) in [(0, false), (600, true), (0, false)] {
                let lease = (via.address.addr(), Duration::from_secs(lease));
                switch.refresh(&[lease]).unwrap();
                assert_eq!(
                    proxy.announce(peer, via).is_ok(),
                    leaves,
                    "{peer} {lease:?}"
                );
            }
        }
    });
}

#[test]
fn a_group_is_left_with_the_last_address_that_needs_it() {
    in_namespace(|| {
        make_link();
        let device = if_nametoindex("lan0").unwrap();
        let mut groups = SolicitedGroups::default();
        let address = |network, host| Ipv6Addr::new(0xfd01, 0, 0, 0, network, 0, 0xab, host);
        let joined = || {
            ip("-6 maddr show dev lan0")
                .matches("ff02::1:ffab:")
                .count()
        };
        for (network, host) in (1..=500).map(|host| (0, host)).chain([(1, 1)]) {
            groups.join(device, address(network, host)).unwrap();
        }
        assert!(joined() >= 500);
        let before = joined();
        groups.leave(device, address(0, 1));
        assert_eq!(joined(), before);
        groups.leave(device, address(1, 1));
        assert_eq!(joined(), before - 1);
    });
}

#[test]
fn only_whole_queries_from_the_link_are_understood() {
    let asker = Ipv4Addr::new(10, 1, 0, 9);
    let target = Ipv4Addr::new(10, 1, 0, 200);
    let request = arp(Operation::Request, ([2; 6], asker), ([0; 6], target));
    assert_eq!(arp_request(&request), Some((asker.into(), target.into())));
    assert_eq!(
        arp_request(&arp(Operation::Reply, ([2; 6], asker), ([0; 6], target))),
        None
    );
    assert_eq!(
        arp_request(&gratuitous_arp(Operation::Request, target, [2; 6])),
        None
    );
    let from = "fe80::9".parse().unwrap();
    let wanted = "fd01::200".parse().unwrap();
    let mut packet = advertisement_for((wanted, [2; 6]), (from, ALL_NODES), 0);
    assert_eq!(solicitation(&packet), None);
    packet[40] = SOLICITATION;
    assert_eq!(solicitation(&packet), Some((from.into(), wanted.into())));
    assert!((0..28).all(|len| arp_request(&request[..len]).is_none()));
    assert!((0..64).all(|len| solicitation(&packet[..len]).is_none()));
    packet[7] = 254;
    assert_eq!(solicitation(&packet), None);
}
