//! One table of cases for the rights of a Child SA (invariant 14), as the user-space plane enforces
//! them, and as the table of the kernel's plane does. `a` is the gateway, and `b` its client.

use crate::gateways::{Case, Pair, exchange, range, uninterrupted};
use evergate_dataplane::{ChildSa, DataPlane, DropReason, PlaneConfig};
use evergate_host::access::AccessTable;
use evergate_model::{
    rights::{
        Policer, Rights, RuleList, TCP, UDP,
        Way::{self, FromClient, ToClient},
    },
    selector::{SelectorTemplate, TrafficSelector},
};
use evergate_netns::{Host, PATIENCE, privileged};
use socket2::{Domain, Socket, Type};
use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket},
    process::Command,
    sync::Arc,
    time::Duration,
};

const SPI: u32 = 0x1000;
const CLIENT: [&str; 2] = ["10.2.0.1", "fd02::1"];
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// The hop limit of the first case. Each case has its own, by which the receiver knows it.
const FIRST_HOP_LIMIT: u8 = 100;

fn selectors(texts: &[&str]) -> Vec<TrafficSelector> {
    let parse = |text: &&str| text.parse::<SelectorTemplate>().unwrap().resolve(&[]);
    texts.iter().flat_map(parse).collect()
}

/// Rights with more lists than the kernel's table has positions.
fn rights(rate: Option<u64>) -> Arc<Rights> {
    let to = [
        "10.1.0.1[udp/9]",
        "10.1.0.7[udp/7]",
        "10.1.1.1[tcp/443]",
        "10.1.1.1[udp/50-60]",
        "10.1.1.2[icmp/8]",
        "fd01::11[tcp/443]",
        "fd01::11[udp/53]",
    ];
    let wide = selectors(&["10.1.128.0/17"])[0].without(&["10.1.200.0/24".parse().unwrap()]);
    let help_desk = selectors(&[
        "10.1.5.0/24[tcp/3389]",
        "fd01::5[tcp/22]",
        "10.1.6.1",
        "fd01::6",
        "10.1.7.1[udp/5060]",
        "fd01::7[udp/5060]",
    ]);
    let single = |n| RuleList::new(&selectors(&[&format!("10.1.9.{n}")]), &[]);
    let first = [
        RuleList::new(&selectors(&to), &[]),
        RuleList::new(&wide, &help_desk),
    ];
    Arc::new(Rights {
        principal: "alice".into(),
        lists: first
            .into_iter()
            .chain((1..=40).map(single))
            .map(Arc::new)
            .collect(),
        policer: rate.map(|rate| Arc::new(Policer::new(rate))),
    })
}

/// What follows the fixed IP header.
#[derive(Clone, Debug)]
struct Content {
    protocol: u8,
    bytes: Vec<u8>,
    /// The offset in bytes, and whether more fragments follow.
    fragment: Option<(u16, bool)>,
    /// The options of IPv4.
    options: Vec<u8>,
}

fn content(protocol: u8, (source, destination): (u16, u16), len: usize) -> Content {
    let mut bytes = [source.to_be_bytes(), destination.to_be_bytes()].concat();
    bytes.resize(len, 0);
    Content {
        protocol,
        bytes,
        fragment: None,
        options: Vec::new(),
    }
}

fn tcp(source: u16, destination: u16, flags: u8) -> Content {
    let mut segment = content(TCP, (source, destination), 24);
    (segment.bytes[12], segment.bytes[13]) = (0x50, flags);
    segment
}

fn udp(source: u16, destination: u16) -> Content {
    content(UDP, (source, destination), 16)
}

fn icmp(protocol: u8, kind: u16) -> Content {
    content(protocol, (kind << 8, 0), 16)
}

impl Content {
    /// The first fragment, with this many bytes.
    fn first(mut self, len: usize) -> Self {
        self.bytes.truncate(len);
        self.fragment = Some((0, true));
        self
    }

    fn later(mut self, offset: u16) -> Self {
        self.fragment = Some((offset, false));
        self
    }

    /// Puts a Destination Options header of IPv6 in front.
    fn behind_options(mut self) -> Self {
        self.bytes.splice(..0, [self.protocol, 0, 1, 4, 0, 0, 0, 0]);
        self.protocol = 60;
        self
    }

    /// Puts a routing header of this type in front, which names a host that no rule does.
    fn behind_route(mut self, kind: u8) -> Self {
        let next = "fd01::3".parse::<Ipv6Addr>().unwrap().octets();
        let header = [self.protocol, 2, kind, 1, 0, 0, 0, 0];
        self.bytes.splice(..0, header.into_iter().chain(next));
        self.protocol = 43;
        self
    }

    /// Gives the header of IPv4 an option of this type, with a list of one such host.
    fn with_option(mut self, kind: u8) -> Self {
        self.options = vec![1, kind, 7, 4, 10, 1, 1, 3];
        self
    }

    fn packet(mut self, source: IpAddr, destination: IpAddr, hop_limit: u8) -> Vec<u8> {
        let (offset, has_more) = self.fragment.unwrap_or_default();
        let len =
            |bytes: &[u8], more: u16| (u16::try_from(bytes.len()).unwrap() + more).to_be_bytes();
        match (source, destination) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                let fragment = ((offset / 8) | u16::from(has_more) << 13).to_be_bytes();
                let first = 0x45 + u8::try_from(self.options.len() / 4).unwrap();
                self.bytes.splice(..0, self.options);
                let head = [[first, 0], len(&self.bytes, 20), [0, hop_limit], fragment];
                let rest = [
                    [hop_limit, self.protocol, 0, 0],
                    source.octets(),
                    destination.octets(),
                ];
                [head.concat(), rest.concat(), self.bytes].concat()
            }
            (IpAddr::V6(source), IpAddr::V6(destination)) => {
                if self.fragment.is_some() {
                    let [high, low] = (offset | u16::from(has_more)).to_be_bytes();
                    self.bytes
                        .splice(..0, [self.protocol, 0, high, low, 0, 0, 0, hop_limit]);
                    self.protocol = 44;
                }
                let head = [
                    [0x60, 0],
                    [0, 0],
                    len(&self.bytes, 0),
                    [self.protocol, hop_limit],
                ];
                let ends = [source.octets(), destination.octets()];
                [head.concat(), ends.concat(), self.bytes].concat()
            }
            _ => unreachable!(),
        }
    }
}

/// The direction, the other end, the packet, and whether it passes.
fn cases() -> Vec<(Way, &'static str, Content, bool)> {
    let mut all = vec![
        (FromClient, "10.1.1.1", udp(9, 60), true),
        (FromClient, "10.1.1.1", udp(60, 61), false),
        (ToClient, "10.1.1.1", udp(50, 161), true),
        (ToClient, "10.1.1.1", udp(49, 50), false),
        (FromClient, "10.1.1.3", udp(9, 60), false),
        (FromClient, "10.1.1.2", icmp(1, 8), true),
        (ToClient, "10.1.1.2", icmp(1, 0), true),
        (ToClient, "10.1.1.2", icmp(1, 8), false),
        (FromClient, "10.1.1.1", icmp(1, 8), false),
        (ToClient, "10.1.1.3", icmp(1, 3), true),
        (FromClient, "10.1.1.3", icmp(1, 3), false),
        (ToClient, "fd01::3", icmp(58, 2), true),
        (ToClient, "fd01::3", icmp(58, 128), false),
        // A whole network, and its exception.
        (FromClient, "10.1.199.255", content(47, (0, 0), 8), true),
        (FromClient, "10.1.200.0", udp(9, 9), false),
        (ToClient, "10.1.200.255", udp(9, 9), false),
        (ToClient, "10.1.201.0", tcp(9, 22, SYN | ACK), true),
        (ToClient, "10.1.201.0", tcp(9, 22, SYN), false),
        (FromClient, "10.1.9.40", udp(9, 9), true),
        (FromClient, "10.1.9.41", udp(9, 9), false),
        // The flags of a SYN in a second fragment, or in one that overlaps the first.
        (ToClient, "10.1.1.1", tcp(443, 22, SYN).later(8), false),
        (FromClient, "10.1.1.1", tcp(9, 443, SYN).later(16), false),
        (FromClient, "fd01::11", udp(9, 53).behind_options(), true),
        (
            FromClient,
            "fd01::11",
            udp(9, 54).behind_options().behind_options(),
            false,
        ),
        (
            FromClient,
            "fd01::11",
            udp(9, 53).behind_options().first(24),
            true,
        ),
        (
            FromClient,
            "fd01::11",
            udp(9, 53).behind_options().first(8),
            false,
        ),
        (
            ToClient,
            "fd01::11",
            tcp(443, 22, ACK).behind_options(),
            true,
        ),
        (
            ToClient,
            "fd01::11",
            tcp(443, 22, SYN).behind_options(),
            false,
        ),
        (
            ToClient,
            "fd01::11",
            tcp(443, 22, SYN).behind_options().first(16),
            false,
        ),
    ];
    for (server, stranger, desk, port) in [
        ("10.1.1.1", "10.1.1.3", "10.1.5.9", 3389),
        ("fd01::11", "fd01::3", "fd01::5", 22),
    ] {
        all.extend([
            (FromClient, server, tcp(9, 443, SYN), true),
            (FromClient, server, tcp(443, 444, SYN), false),
            (ToClient, server, tcp(443, 9, SYN | ACK), true),
            (ToClient, server, tcp(443, port, SYN), false),
            (ToClient, server, tcp(443, port, SYN | 0x01), false),
            (ToClient, server, tcp(443, port, SYN).first(8), false),
            (ToClient, server, tcp(443, port, SYN).first(24), false),
            (ToClient, server, tcp(443, 9, ACK).first(24), true),
            (ToClient, server, tcp(0, 0, 0).later(24), true),
            (ToClient, stranger, tcp(0, 0, 0).later(24), false),
            (FromClient, stranger, udp(0, 0).later(800), false),
            (ToClient, desk, tcp(9, port, SYN), true),
            (ToClient, desk, tcp(port, 445, SYN), false),
            (FromClient, desk, tcp(port, 9, SYN | ACK), true),
            (FromClient, desk, tcp(port, 9, SYN), false),
            (FromClient, desk, tcp(9, port, SYN), false),
        ]);
    }
    all.extend(source_routes());
    all.extend(answers_of_a_device());
    all
}

fn source_routes() -> Vec<(Way, &'static str, Content, bool)> {
    const RECORD_ROUTE: u8 = 7;
    let [query, answer] = [udp(9, 53), udp(53, 9)];
    let routed = |kind| query.clone().behind_route(kind);
    let mut all = vec![
        (FromClient, "fd01::11", routed(4).behind_options(), false),
        (FromClient, "fd01::11", routed(4).first(40), false),
        (ToClient, "fd01::11", answer.clone().behind_route(4), false),
    ];
    all.extend([0, 2, 3, 4].map(|kind| (FromClient, "fd01::11", routed(kind), false)));
    for kind in [RECORD_ROUTE, 131, 137] {
        all.extend([
            (
                FromClient,
                "10.1.1.1",
                query.clone().with_option(kind),
                kind == RECORD_ROUTE,
            ),
            (
                ToClient,
                "10.1.1.1",
                answer.clone().with_option(kind),
                kind == RECORD_ROUTE,
            ),
        ]);
    }
    all
}

/// A host that may reach a device opens none of its own services by that.
fn answers_of_a_device() -> Vec<(Way, &'static str, Content, bool)> {
    let mut all = Vec::new();
    for (desk, phone, (protocol, request, reply)) in [
        ("10.1.6.1", "10.1.7.1", (1, 8, 0)),
        ("fd01::6", "fd01::7", (58, 128, 129)),
    ] {
        all.extend([
            (ToClient, desk, tcp(9, 22, SYN), true),
            (FromClient, desk, tcp(22, 9, SYN | ACK), true),
            (ToClient, desk, icmp(protocol, request), true),
            (FromClient, desk, icmp(protocol, reply), true),
            (FromClient, desk, icmp(protocol, request), false),
            (FromClient, desk, udp(50_000, 161), false),
            (FromClient, desk, udp(50_000, 51_820), false),
            (FromClient, desk, content(47, (0, 0), 8), false),
            (ToClient, phone, udp(32_768, 5060), true),
            (FromClient, phone, udp(5060, 32_768), true),
            (FromClient, phone, udp(5060, 32_767), false),
            (FromClient, phone, udp(5061, 32_768), false),
        ]);
    }
    all
}

fn nft(host: &Host, commands: String) -> String {
    let output = host.run(move || Command::new("nft").arg(commands).output().unwrap());
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{output:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}

fn bind(host: &Host, at: &'static str) -> UdpSocket {
    let socket = host.run(move || UdpSocket::bind(at).unwrap());
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

/// Two planes with a Child SA for the client, and the kernel's table if that is to be checked.
struct Ruled {
    pair: Pair,
    _table: Option<AccessTable>,
    /// Sockets of the client and of the gateway, between which all rights allow datagrams.
    ends: [UdpSocket; 2],
}

impl Ruled {
    fn new(rights: Arc<Rights>, by_table: bool) -> Self {
        // One worker keeps the order of all packets.
        let config = PlaneConfig {
            workers: 1,
            ..PlaneConfig::default()
        };
        let tun = config.protection.tun_name.clone();
        let pair = Pair::with(config);
        let gateway = ChildSa {
            remote_ts: CLIENT.map(|address| range(address, address)).into(),
            rights: (!by_table).then(|| Arc::clone(&rights)),
            ..Case::IN_UDP.end(1, SPI)
        };
        pair.a.plane.install(gateway).unwrap();
        pair.b.plane.install(Case::IN_UDP.end(2, SPI)).unwrap();
        let table = move || {
            let mut table = AccessTable::new(&tun);
            // The rights replace others, as they do after a change of the rules.
            for rights in [self::rights(Some(1)), rights] {
                for address in CLIENT {
                    table.set(address.parse().unwrap(), Some(Arc::clone(&rights)));
                }
                table.commit().unwrap();
            }
            table
        };
        Self {
            _table: by_table.then(|| pair.a.host.run(table)),
            ends: [
                bind(&pair.b.host, "10.2.0.1:9"),
                bind(&pair.a.host, "10.1.0.1:9"),
            ],
            pair,
        }
    }

    /// Waits until all earlier packets in both directions have arrived or are dropped.
    fn settle(&self) {
        exchange(&self.ends[0], &self.ends[1], 1);
        exchange(&self.ends[1], &self.ends[0], 1);
    }
}

#[test]
fn both_planes_decide_each_case_alike() {
    privileged(|| {
        for by_table in [false, true] {
            let ruled = Ruled::new(rights(None), by_table);
            let hosts = [&ruled.pair.b.host, &ruled.pair.a.host];
            let numbered = || cases().into_iter().zip(FIRST_HOP_LIMIT..);
            let counters = numbered().map(|((_, other, ..), n)| match other.contains(':') {
                true => format!("ip6 hoplimit {n} counter;"),
                false => format!("ip ttl {n} counter;"),
            });
            let chain = format!(
                "type filter hook prerouting priority 0; {}",
                String::from_iter(counters)
            );
            for host in hosts {
                nft(
                    host,
                    format!("table inet seen {{ chain first {{ {chain} }}; }}"),
                );
            }
            for ((way, other, content, _), hop_limit) in numbered() {
                let other: IpAddr = other.parse().unwrap();
                let client = CLIENT[usize::from(other.is_ipv6())].parse().unwrap();
                let (source, destination) = [(client, other), (other, client)][way as usize];
                let packet = content.packet(source, destination, hop_limit);
                hosts[way as usize].run(move || {
                    let to = SocketAddr::new(destination, 0);
                    let raw = Socket::new(Domain::for_address(to), Type::RAW, Some(255.into()));
                    // A sender on the gateway itself learns that its packet is dropped.
                    let _ = raw.unwrap().send_to(&packet, &to.into());
                });
            }
            ruled.settle();
            let seen = hosts.map(|host| nft(host, "list ruleset".into()));
            for (case, n) in numbered() {
                let has_arrived =
                    seen[1 - case.0 as usize].contains(&format!(" {n} counter packets 1 "));
                assert_eq!(has_arrived, case.3, "by the table: {by_table}, {case:?}");
            }
        }
    });
}

#[test]
fn a_rule_means_the_address_before_the_hosts_translation() {
    privileged(|| {
        for by_table in [false, true] {
            let ruled = Ruled::new(rights(None), by_table);
            let chain = "type nat hook prerouting priority dstnat; ip daddr 10.1.0.7 meta l4proto { tcp, udp } dnat to 10.1.0.1:70;";
            nft(
                &ruled.pair.a.host,
                format!("table ip published {{ chain first {{ {chain} }}; }}"),
            );
            let client = &ruled.ends[0];
            let server = bind(&ruled.pair.a.host, "10.1.0.1:70");
            client.send_to(b"?", "10.1.0.7:7").unwrap();
            let (_, from) = uninterrupted(|| server.recv_from(&mut [0])).unwrap();
            server.send_to(b"!", from).unwrap();
            let (_, from) = uninterrupted(|| client.recv_from(&mut [0])).unwrap();
            assert_eq!(from.to_string(), "10.1.0.7:7");
        }
    });
}

#[test]
fn a_rate_holds_in_each_direction() {
    privileged(|| {
        for by_table in [false, true] {
            let ruled = Ruled::new(rights(Some(1000)), by_table);
            let [client, server] = &ruled.ends;
            let passes = |from: &UdpSocket, to: &UdpSocket, patience| {
                to.set_read_timeout(Some(patience)).unwrap();
                let is_sent = from
                    .send_to(&vec![0; 55_000], to.local_addr().unwrap())
                    .is_ok();
                is_sent && uninterrupted(|| to.recv(&mut [0])).is_ok()
            };
            assert!(passes(client, server, PATIENCE) && passes(client, server, PATIENCE));
            assert!(!passes(client, server, Duration::from_millis(200)));
            assert!(passes(server, client, PATIENCE));
        }
    });
}

#[test]
fn rights_last_to_the_last_packet_and_change_at_once() {
    privileged(|| {
        let ruled = Ruled::new(rights(None), false);
        let gateway = &ruled.pair.a.plane;
        let [client, server] = &ruled.ends;
        let denied = || gateway.totals().drops.get(DropReason::AccessDenied);
        gateway.remove(SPI, Duration::from_secs(600)).unwrap();
        client.send_to(b"?", "10.1.0.1:10").unwrap();
        exchange(client, server, 1);
        assert_eq!(denied(), 1);
        gateway.set_rights(&[(SPI, Some(Arc::default()))]);
        client.send_to(b"?", "10.1.0.1:9").unwrap();
        crate::gateways::eventually("the denial", || denied() == 2);
    });
}
