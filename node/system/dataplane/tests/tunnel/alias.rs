//! A peer whose networks the plane knows by aliases.

use crate::gateways::{Case, Pair, assert_silent, eventually, protected, uninterrupted};
use evergate_dataplane::{ChildSa, DataPlane, DropReason};
use evergate_model::{
    IptfsSettings, Mode,
    alias::{Alias, Aliases},
    selector::TrafficSelector,
};
use evergate_netns::privileged;
use std::net::{IpAddr, SocketAddr};

/// The host at `a`, that at `b`, and the alias of the latter.
const HOSTS: [[&str; 3]; 2] = [
    ["10.1.0.1", "10.9.0.1", "10.2.0.1"],
    ["fd01::1", "fd09::1", "fd02::1"],
];

/// Connects the planes, with selectors of everything for the side of `b`.
fn connect(mode: Mode) -> Pair {
    let pair = Pair::new();
    pair.b.host.address("10.9.0.1/32", "lo");
    pair.b.host.address("fd09::1/128", "lo");
    let mut aliases = Aliases::default();
    for (real, alias) in [("10.9.0.0/24", "10.2.0.0/24"), ("fd09::/64", "fd02::/64")] {
        let (real, alias) = (real.parse().unwrap(), alias.parse().unwrap());
        aliases.add(Alias { real, alias }).unwrap();
    }
    let everything =
        ["0.0.0.0/0", "::/0"].map(|net| TrafficSelector::network(net.parse().unwrap()));
    let end = |n| ChildSa {
        mode,
        reservation: 1..1 << 30,
        ..Case::IN_UDP.end(n, 0x1000)
    };
    let local_ts = everything.to_vec();
    pair.b
        .plane
        .install(ChildSa { local_ts, ..end(2) })
        .unwrap();
    pair.a
        .plane
        .install(ChildSa {
            aliases,
            remote_ts: everything.to_vec(),
            ..end(1)
        })
        .unwrap();
    pair
}

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse::<IpAddr>().unwrap(), port)
}

#[test]
fn datagrams_are_translated_in_every_tunnel_mode() {
    privileged(|| {
        let paced = IptfsSettings {
            kbit_per_second: 1000,
            ..IptfsSettings::default()
        };
        let modes = [IptfsSettings::default(), paced].map(Mode::Iptfs);
        for mode in modes.into_iter().chain([Mode::Tunnel]) {
            let pair = connect(mode);
            for [ours, real, alias] in HOSTS {
                let a = pair.a.host.udp(&at(ours, 7000).to_string());
                let b = pair.b.host.udp(&at(real, 7000).to_string());
                for len in [100, 4000] {
                    let sent = vec![7; len];
                    let mut buffer = [0; 5000];
                    a.send_to(&sent, at(alias, 7000)).unwrap();
                    let received = uninterrupted(|| b.recv_from(&mut buffer)).unwrap();
                    assert_eq!(received, (len, at(ours, 7000)));
                    b.send_to(&sent, at(ours, 7000)).unwrap();
                    let received = uninterrupted(|| a.recv_from(&mut buffer)).unwrap();
                    assert_eq!(received, (len, at(alias, 7000)));
                }
            }
        }
    });
}

#[test]
fn a_peer_cannot_send_from_its_alias() {
    privileged(|| {
        let pair = connect(Mode::Tunnel);
        for (count, [ours, _, alias]) in (1..).zip(HOSTS) {
            let a = pair.a.host.udp(&at(ours, 7000).to_string());
            let b = pair.b.host.udp(&at(alias, 7000).to_string());
            b.send_to(b"forged", at(ours, 7000)).unwrap();
            eventually("the packet is dropped", || {
                pair.a.stats(0x1000).drops.get(DropReason::SelectorMismatch) == count
            });
            assert_silent(&a);
        }
    });
}

#[test]
fn the_real_network_is_no_way_to_the_alias() {
    privileged(|| {
        let pair = connect(Mode::Tunnel);
        pair.a.plane.protect(protected(&["10.9.0.0/24"])).unwrap();
        let (a, b) = (
            pair.a.host.udp("10.1.0.1:0"),
            pair.b.host.udp("0.0.0.0:7000"),
        );
        a.send_to(b"astray", "10.9.0.1:7000").unwrap();
        eventually("the packet is dropped", || {
            pair.a.stats(0x1000).drops.get(DropReason::NoChild) == 1
        });
        assert_silent(&b);
    });
}
