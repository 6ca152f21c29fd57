//! Drawn policies, as a member's configuration and as the kernel's XFRM policies.

use super::packets::{GRE, ICMP, INNER, OWN, PORTS, Packet, TCP, UDP};
use evergate_cluster_tests::Result;
use evergate_cluster_tests::raw::Random;
use evergate_model::selector::SelectorTemplate;
use std::net::SocketAddr;

/// For each family: local networks, remote networks, and hosts within and beside the latter.
const LOCAL: [[&str; 3]; 2] = [
    ["10.10.2.0/25", "10.10.2.0/28", "10.10.2.70/32"],
    ["fd00:10:2::/120", "fd00:10:2::/123", "fd00:10:2::70/128"],
];
const REMOTE: [[&str; 4]; 2] = [
    [
        "10.20.0.0/16",
        "10.20.1.0/24",
        "10.20.1.1/32",
        "10.20.2.0/23",
    ],
    [
        "fd00:20::/32",
        "fd00:20:1::/48",
        "fd00:20:1::1/128",
        "fd00:20:2::/47",
    ],
];
const FAR: [[&str; 5]; 2] = [
    [
        "10.20.1.1",
        "10.20.1.2",
        "10.20.3.1",
        "10.20.9.1",
        "10.21.0.1",
    ],
    [
        "fd00:20:1::1",
        "fd00:20:1::2",
        "fd00:20:3::1",
        "fd00:20:9::1",
        "fd00:21::1",
    ],
];
const EVERYTHING: [&str; 2] = ["0.0.0.0/0", "::/0"];
const DYNAMIC: &str = "dynamic";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// `pass_other_traffic = false`.
    Whole,
    /// `pass_other_traffic = true`.
    Selective,
    Pass,
}

#[derive(Clone, Debug)]
struct Child {
    kind: Kind,
    family: usize,
    local: &'static str,
    remote: &'static str,
    /// 0 is any.
    protocol: u8,
    /// Those of the local side and of the remote side. Empty means any.
    ports: [&'static [u16]; 2],
}

#[derive(Debug)]
pub(super) struct Policy(Vec<Child>);

fn pick<T: Copy>(random: &mut Random, all: &[T]) -> T {
    all[usize::from(random.bytes(1)[0]) % all.len()]
}

impl Child {
    fn draw(random: &mut Random, family: usize, kind: Kind) -> Self {
        let protocol = pick(random, &[0, 0, TCP, UDP, UDP, UDP, ICMP, GRE]);
        let ranges: [&[u16]; 4] = [&[], &[], &PORTS[..1], &PORTS[1..]];
        let has_ports = [TCP, UDP].contains(&protocol);
        // The tunnel's outer addresses are of IPv4.
        let is_dynamic = family == 0 && (kind, protocol) != (Kind::Pass, 0);
        let is_dynamic = is_dynamic && pick(random, &[true, false, false, false]);
        // A wide network that is protected as a whole would hide all else.
        let remote = &REMOTE[family][usize::from(kind == Kind::Whole)..];
        Self {
            kind,
            family,
            local: if is_dynamic {
                DYNAMIC
            } else {
                pick(random, &LOCAL[family])
            },
            remote: pick(random, remote),
            protocol,
            ports: [(); 2].map(|()| {
                if has_ports {
                    pick(random, &ranges)
                } else {
                    &[]
                }
            }),
        }
    }

    fn protocol(&self) -> u8 {
        if (self.protocol, self.family) == (ICMP, 1) {
            58
        } else {
            self.protocol
        }
    }

    fn selector(&self, addresses: &str, ports: &[u16]) -> String {
        match (self.protocol(), ports.first().zip(ports.last())) {
            (0, _) => addresses.to_owned(),
            (protocol, None) => format!("{addresses}[{protocol}]"),
            (protocol, Some((first, last))) => format!("{addresses}[{protocol}/{first}-{last}]"),
        }
    }

    /// The commands of `ip` for both directions. The kernel knows no ranges of ports.
    fn xfrm(&self, local: &str, action: &str, directions: &[&str]) -> Vec<String> {
        let each = |ports: &[u16]| match ports {
            [] => vec![None],
            _ => ports.iter().copied().map(Some).collect(),
        };
        let mut all = Vec::new();
        for own in each(self.ports[0]) {
            for other in each(self.ports[1]) {
                for direction in directions {
                    let mut ends = [(local, own), (self.remote, other)];
                    ends.rotate_left(usize::from(*direction != "out"));
                    let [(from, source), (to, destination)] = ends;
                    let port = |key, port: Option<u16>| port.map(|port| format!(" {key} {port}"));
                    let ports = [port("sport", source), port("dport", destination)];
                    let ports = String::from_iter(ports.into_iter().flatten());
                    let protocol = self.protocol();
                    all.push(format!(
                        "src {from} dst {to} proto {protocol}{ports} dir {direction} {action}"
                    ));
                }
            }
        }
        all
    }
}

impl Policy {
    pub(super) fn draw(random: &mut Random) -> Self {
        use Kind::{Pass, Selective, Whole};
        let kinds = [Selective, Selective, Selective, Whole, Pass, Pass];
        let all = [0, 1]
            .into_iter()
            .flat_map(|family| kinds.map(|kind| (family, kind)));
        Self(
            all.map(|(family, kind)| Child::draw(random, family, kind))
                .collect(),
        )
    }

    /// Keeps the children that mean the same as those of strongSwan's file.
    pub(super) fn only_selective(mut self) -> Self {
        self.0.retain(|child| child.kind == Kind::Selective);
        self
    }

    /// Whether a child is about both addresses of a packet, whatever its protocol and ports.
    pub(super) fn has_hosts_of(&self, packet: &Packet) -> bool {
        let own = Vec::from_iter(OWN[0][0].parse());
        let has = |network: &str, end: SocketAddr| {
            let templates = network.parse::<SelectorTemplate>().into_iter();
            let mut selectors = templates.flat_map(|template| template.resolve(&own));
            selectors.any(|selector| selector.range().contains(&end.ip()))
        };
        let mut children = self.0.iter();
        children.any(|child| has(child.local, packet.local) && has(child.remote, packet.remote))
    }

    /// The names of the children that have SAs.
    pub(super) fn tunnels(&self) -> Vec<String> {
        let all = self
            .0
            .iter()
            .enumerate()
            .filter(|(_, c)| c.kind != Kind::Pass);
        all.map(|(number, _)| format!("n{number}")).collect()
    }

    /// The children of the connection `c`.
    pub(super) fn toml(&self) -> String {
        let child = |(number, child): (usize, &Child)| {
            let local = child.selector(child.local, child.ports[0]);
            let remote = child.selector(child.remote, child.ports[1]);
            let kind = match child.kind {
                Kind::Pass => "mode = 'pass'".to_owned(),
                kind => format!("pass_other_traffic = {}", kind == Kind::Selective),
            };
            format!(
                "[connections.c.children.n{number}]\nlocal_ts = ['{local}']\nremote_ts = ['{remote}']\n{kind}\n"
            )
        };
        self.0.iter().enumerate().map(child).collect()
    }

    /// The policy as strongSwan would install it. With `differences`, it also blocks what the
    /// manual says that a member drops beyond that.
    pub(super) fn xfrm(&self, differences: bool) -> Vec<String> {
        const BOTH: [&str; 3] = ["out", "in", "fwd"];
        let locals = |child: &Child| match child.local {
            DYNAMIC if differences || child.kind == Kind::Pass => OWN[0].to_vec(),
            DYNAMIC => vec![OWN[0][0]],
            network => vec![network],
        };
        let (mut passing, mut protecting, mut blocking) = (Vec::new(), Vec::new(), Vec::new());
        for child in &self.0 {
            let (all, action) = match child.kind {
                Kind::Pass => (&mut passing, "priority 1".to_owned()),
                _ => {
                    let [from, to] =
                        [["192.0.2.2", "192.0.2.1"], ["2001:db8::2", "2001:db8::1"]][child.family];
                    let template = format!("tmpl src {from} dst {to} proto esp mode tunnel");
                    (&mut protecting, format!("priority 2 {template}"))
                }
            };
            for local in locals(child) {
                all.extend(child.xfrm(local, &action, &BOTH));
            }
            if differences && child.kind == Kind::Whole {
                let (protocol, ports) = (0, [&[][..]; 2]);
                let whole = Child {
                    protocol,
                    ports,
                    ..*child
                };
                let block = "priority 3 action block";
                blocking.extend(whole.xfrm(EVERYTHING[child.family], block, &BOTH));
            }
        }
        // Of two policies with one selector, the later one stays.
        let all = [blocking, protecting, passing].concat().into_iter();
        let all = all.map(|policy| format!("xfrm policy update {policy}"));
        ["xfrm policy flush".to_owned()]
            .into_iter()
            .chain(all)
            .collect()
    }
}

pub(super) fn draw_packet(random: &mut Random) -> Result<Packet> {
    let family = pick(random, &[0, 1]);
    let is_own = pick(random, &[true, false, false]);
    let local = pick(random, if is_own { &OWN[family] } else { &INNER[family] });
    let remote = pick(random, &FAR[family]);
    let protocol = if is_own {
        UDP
    } else {
        pick(random, &[TCP, UDP, UDP, ICMP, GRE])
    };
    Ok(Packet {
        local: SocketAddr::new(local.parse()?, pick(random, &PORTS)),
        remote: SocketAddr::new(remote.parse()?, pick(random, &PORTS)),
        protocol,
        is_inbound: pick(random, &[true, false]),
        is_fragment: false,
    })
}
