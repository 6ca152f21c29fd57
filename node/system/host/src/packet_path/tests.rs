use super::*;
use evergate_netns::in_namespace;
use std::{fs::File, net::UdpSocket, os::fd::AsFd, process::Command};

fn shell(script: &str) {
    let status = Command::new("sh").args(["-ec", script]).status();
    assert!(status.unwrap().success(), "{script}");
}

/// A host that forwards between `lan` and the tunnel device `tun`.
fn router() -> (PacketPath, SampleSettings, File) {
    let tun = File::open("/dev/net/tun").unwrap();
    crate::sys::create_tun(tun.as_fd(), "tun").unwrap();
    shell(
        "ip link add lan type veth peer name far
         for link in lo lan far tun; do ip link set $link up; done
         ip addr add 10.1.0.1/24 dev lan; ip addr add fd01::1/64 dev lan nodad
         ip route add 10.2.0.0/24 dev tun; ip route add fd02::/64 dev tun
         cd /proc/sys/net; echo 1 > ipv4/ip_forward; echo 1 > ipv6/conf/all/forwarding",
    );
    let settings = SampleSettings {
        devices: vec!["tun".into()],
        mark: (1, 1),
        udp_ports: vec![500],
        tcp_ports: vec![443],
        only_suspects: false,
    };
    let mut path = PacketPath::open("tun").unwrap();
    path.take_samples(&settings).unwrap();
    (path, settings, tun)
}

fn syn(from: &str, to: &str) -> Packet {
    Packet::first(from.parse().unwrap(), to.parse().unwrap(), 6)
}

#[test]
fn a_test_packet_shows_routes_rules_and_translations() {
    in_namespace(|| {
        let (mut path, _, _tun) = router();
        let mut fate = |packet, input| path.test(&packet, input).unwrap().unwrap().fate;
        let forwarded = |packet| {
            Fate::Sent(
                "lan".into(),
                Packet {
                    hop_limit: 63,
                    ..packet
                },
            )
        };
        let packet = syn("10.2.0.5:9", "10.1.0.5:80");
        for packet in [packet, syn("[fd02::5]:9", "[fd01::5]:80")] {
            assert_eq!(fate(packet, Some("tun")), forwarded(packet));
        }
        let own = syn("10.2.0.5:9", "10.1.0.1:80");
        assert_eq!(fate(own, Some("tun")), Fate::Delivered(own));
        assert_eq!(
            fate(own.answer(), None),
            Fate::Sent("tun".into(), own.answer())
        );
        assert_eq!(
            fate(syn("10.2.0.5:9", "10.3.0.5:80"), Some("tun")),
            Fate::Vanished
        );
        shell(
            "nft 'table ip other {
                chain web { tcp dport 80 ct state new accept; tcp dport 23 reject; }
                chain pass { type filter hook forward priority 0; policy drop; jump web; }
                chain hide { type nat hook postrouting priority 100; masquerade; }
             }'",
        );
        assert_eq!(
            fate(packet, Some("tun")),
            forwarded(syn("10.1.0.1:9", "10.1.0.5:80"))
        );
        for (to, named, has_ports) in [
            ("10.1.0.5:23", "in chain web", true),
            ("10.1.0.5:22", "policy of chain pass", false),
        ] {
            let Fate::Dropped(place, scope) = fate(syn("10.2.0.5:9", to), Some("tun")) else {
                panic!("the packet to {to} was not dropped");
            };
            assert!(
                place
                    .to_string()
                    .ends_with(&format!("{named} of table ip other")),
                "{place}"
            );
            assert_eq!(scope.has_ports, has_ports);
        }
    });
}

#[test]
fn a_test_packet_reaches_no_service() {
    in_namespace(|| {
        let (mut path, _, _tun) = router();
        let service = UdpSocket::bind("10.1.0.1:53").unwrap();
        service.set_nonblocking(true).unwrap();
        let packet = Packet::first(
            "10.2.0.5:9".parse().unwrap(),
            service.local_addr().unwrap(),
            17,
        );
        assert_eq!(
            path.test(&packet, Some("tun")).unwrap().unwrap().fate,
            Fate::Delivered(packet)
        );
        assert!(service.recv(&mut [0]).is_err());
        inject::inject(&packet, &[0; 8], Some("tun")).unwrap();
        assert!(service.recv(&mut [0]).is_ok(), "any other packet would");
    });
}

#[test]
fn a_busy_flow_hides_no_other_and_a_lost_table_comes_back() {
    in_namespace(|| {
        let (mut path, settings, _tun) = router();
        path.table.lose();
        path.take_samples(&settings).unwrap();
        let socket = UdpSocket::bind("10.1.0.1:0").unwrap();
        for port in [1; 200].into_iter().chain([2]) {
            socket.send_to(&[], ("10.2.0.5", port)).unwrap();
        }
        let mut samples = path.take_samples(&settings).unwrap();
        samples.retain(|sample| sample.packet.source.is_ipv4());
        let mut ports = Vec::from_iter(samples.iter().map(|s| s.packet.destination.port()));
        ports.dedup();
        assert_eq!(ports, [1, 2]);
        assert!(
            samples.len() < 10
                && samples
                    .iter()
                    .all(|s| s.fate == Fate::Sent("tun".into(), s.packet))
        );
        for network in ["10.2.0.0/24", "10.2.0.0/25"] {
            path.suspect(&[network.parse().unwrap()]).unwrap();
        }
        shell("nft list ruleset | grep -q 10.2.0.0/25");
    });
}
