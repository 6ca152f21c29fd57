//! Limits on the destinations and sources of a peer, besides its selectors.

use crate::gateways::{Case, Pair, eventually, exchange, range};
use evergate_dataplane::{ChildSa, DataPlane, DropReason};
use evergate_esp::icmp;
use evergate_host::{
    guard::{GuardRules, GuardedPort},
    interfaces::InterfaceSpec,
};
use evergate_model::InterfaceId;
use evergate_netns::{Host, privileged};
use socket2::{Domain, Protocol, Socket, Type};
use std::net::{IpAddr, SocketAddr, SocketAddrV6};

/// An IP packet that may not be fragmented. That of IPv4 lacks its checksum.
fn packet(from: &str, to: &str, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let len = |header: usize| u16::try_from(header + payload.len()).unwrap().to_be_bytes();
    match (from.parse().unwrap(), to.parse().unwrap()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let [high, low] = len(20);
            let header = [0x45, 0, high, low, 0, 0, 0x40, 0, 64, protocol, 0, 0];
            [&header[..], &from.octets(), &to.octets(), payload].concat()
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let [high, low] = len(0);
            let header = [0x60, 0, 0, 0, high, low, protocol, 64];
            [&header[..], &from.octets(), &to.octets(), payload].concat()
        }
        _ => panic!("two families"),
    }
}

/// Sends a whole packet of either family.
fn inject(host: &Host, packet: Vec<u8>) {
    if packet[0] >> 4 == 4 {
        return host.inject(&packet);
    }
    host.run(move || {
        let raw = Some(Protocol::from(libc::IPPROTO_RAW));
        let socket = Socket::new(Domain::IPV6, Type::RAW, raw).unwrap();
        let to: [u8; 16] = packet[24..40].try_into().unwrap();
        let to = SocketAddr::new(to.into(), 0);
        socket.send_to(&packet, &to.into()).unwrap();
    });
}

#[test]
fn only_a_site_may_send_errors_from_other_addresses() {
    privileged(|| {
        for peer_is_client in [false, true] {
            let pair = Pair::new();
            // So that an error from the peer's own address needs the exception too.
            let [a, b] = [1, 2].map(|n| {
                let mut end = Case::IN_UDP.end(n, 0x1000);
                let selectors = end.local_ts.iter_mut().chain(&mut end.remote_ts);
                selectors.for_each(|selector| selector.protocol = 17);
                end
            });
            pair.a.plane.install(a).unwrap();
            let b = ChildSa {
                peer_is_client,
                ..b
            };
            pair.b.plane.install(b).unwrap();
            for (sender, peer, router) in [
                ("10.2.0.1", "10.1.0.1", "198.51.100.1"),
                ("fd02::1", "fd01::1", "2001:db8:9::1"),
            ] {
                let large = packet(sender, peer, 17, &[0; 1400]);
                for source in [peer, router] {
                    let error = icmp::too_big(&large, 1300, source.parse().unwrap());
                    inject(&pair.a.host, error.unwrap());
                }
            }
            let expected = if peer_is_client { (2, 2) } else { (4, 0) };
            eventually("each is delivered or dropped", || {
                let stats = pair.b.stats(0x1001);
                let refused = stats.drops.get(DropReason::SelectorMismatch);
                (stats.packets_in, refused) == expected
            });
        }
    });
}

/// Rules with port 4510 of a member at these addresses.
pub(crate) fn member_at(addresses: [&str; 2]) -> GuardRules {
    GuardRules {
        ports: vec![GuardedPort {
            port: 4510,
            is_management: false,
            is_own: false,
            addresses: addresses.map(|a| a.parse().unwrap()).into(),
        }],
        ..GuardRules::default()
    }
}

fn has_dropped(pair: &Pair, reason: DropReason, count: u64) {
    eventually(&format!("{count} of {reason:?}"), || {
        pair.b.plane.totals().drops.get(reason) == count
    });
}

#[test]
fn fragments_do_not_hide_the_port_of_a_member() {
    privileged(|| {
        let pair = Pair::new();
        pair.connect(0x1000, Case::IN_UDP);
        pair.b.plane.guard(&member_at(["10.2.0.9", "fd02::9"]));
        let ports = [0x30, 0x39, 0x11, 0x9e, 0, 0, 0, 0];
        let mut tiny = packet("10.1.0.1", "10.2.0.9", 6, &ports);
        tiny[6] = 0x20;
        inject(&pair.a.host, tiny);
        has_dropped(&pair, DropReason::MemberPort, 1);
        // Fragment headers for TCP and for destination options, and such options.
        let tcp = [6, 0, 0, 1, 0, 0, 0, 1];
        let hidden = [60, 0, 0, 1, 0, 0, 0, 2];
        let options = [6, 0, 1, 4, 0, 0, 0, 0];
        for (payload, count) in [([tcp, ports], 2), ([hidden, options], 3)] {
            let first = packet("fd01::1", "fd02::9", 44, payload.as_flattened());
            inject(&pair.a.host, first);
            has_dropped(&pair, DropReason::MemberPort, count);
        }
    });
}

#[test]
fn a_route_based_tunnel_reaches_the_link_local_addresses_of_its_interface_only() {
    privileged(|| {
        let pair = Pair::new();
        let everything = vec![range("0.0.0.0", "255.255.255.255"), range("::", "feff::")];
        for (gateway, n) in [(&pair.a, 1), (&pair.b, 2)] {
            let addresses = [format!("169.254.1.{n}/30"), format!("fe80::{n}/64")];
            let interface = InterfaceSpec {
                name: "vpn".into(),
                mtu: 1400,
                addresses: addresses.map(|a| a.parse().unwrap()).into(),
                routes: vec!["169.254.169.0/24".parse().unwrap()],
                blackholes: Vec::new(),
                table: 254,
                exclusive: false,
            };
            gateway.plane.guard(&GuardRules {
                name_servers: vec!["169.254.169.254/32".parse().unwrap()],
                ..GuardRules::default()
            });
            let plane = gateway.plane.clone();
            gateway
                .host
                .run(move || plane.set_interfaces(&[interface]).unwrap());
            let end = ChildSa {
                interface: Some(InterfaceId::of("vpn")),
                local_ts: everything.clone(),
                remote_ts: everything.clone(),
                ..Case::IN_UDP.end(n, 0x1000)
            };
            gateway.plane.install(end).unwrap();
        }
        let from = pair.a.host.udp("169.254.1.1:0");
        exchange(&from, &pair.b.host.udp("169.254.1.2:179"), 1);

        let from6 = pair.a.host.udp("[::]:0");
        let at6 = pair.b.host.udp("[::]:180");
        let scope = pair
            .a
            .host
            .run(|| nix::net::if_::if_nametoindex("vpn").unwrap());
        let to = SocketAddrV6::new("fe80::2".parse().unwrap(), 180, 0, scope);
        from6.send_to(b"hello", to).unwrap();
        assert_eq!(at6.recv(&mut [0; 9]).unwrap(), 5);

        // An agent on the host that is also the peers' name server.
        pair.b.host.address("169.254.169.254/32", "lo");
        exchange(&from, &pair.b.host.udp("169.254.169.254:53"), 1);
        from.send_to(b"hello", "169.254.169.254:80").unwrap();
        has_dropped(&pair, DropReason::LinkLocal, 1);
    });
}
