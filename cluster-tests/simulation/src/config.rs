//! Configurations for members and peers, written as an operator would.

use crate::{conductor::Random, layout::Layout};
use std::{
    fmt::Write,
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

/// A virtual gateway, and its outer address.
#[derive(Clone, Debug)]
pub(crate) struct Gateway {
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
}

/// A peer and the parameters of its connection to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// The index of its host among the hosts of peers.
    pub(crate) host: usize,
    /// Range for the interval between its packets, in milliseconds.
    pub(crate) interval: (u64, u64),
    pub(crate) address: Ipv4Addr,
    /// The address of its gateway.
    pub(crate) gateway: Ipv4Addr,
    /// Its inner address, or `None` if the cluster assigns one.
    pub(crate) inner: Option<Ipv4Addr>,
    /// Whether the cluster initiates the tunnel, rather than the peer.
    pub(crate) called: bool,
    /// Whether it also asks for other peers' traffic: the pool's first addresses, which its
    /// connection's selectors allow.
    greedy: bool,
    /// IKE SA and Child SA rekey times in milliseconds, for the cluster and for the peer.
    lives: [(u64, u64); 2],
    /// The least hard lifetime of a Child SA, in milliseconds.
    shortest_life: u64,
    /// Each side's liveness check delay, in milliseconds.
    dpd: [u64; 2],
    window: u64,
    sync: bool,
    mobike: bool,
}

/// The host behind the cluster that talks to all peers.
pub(crate) const PROTECTED: Ipv4Addr = Ipv4Addr::new(10, 10, 2, 9);

/// The outer address of all siblings.
pub(crate) const SHARED: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);

/// An hour in milliseconds.
const HOUR: u64 = 3_600_000;

/// The virtual addresses that the cluster has for peers.
const POOL: &str = "10.99.0.0/28";

/// The addresses of a peer's host. Every other one has a LAN and a DMZ, whose addresses MOBIKE
/// announces although nobody outside reaches them.
pub(crate) fn addresses_of_peer(outer: IpAddr) -> Vec<IpAddr> {
    match outer {
        IpAddr::V4(address) if address.octets()[3] % 2 == 1 => {
            let inner = |net| IpAddr::from([172, 16, net, address.octets()[3]]);
            vec![outer, inner(1), inner(2)]
        }
        _ => vec![outer],
    }
}

/// The networks of those inner addresses.
const UNREACHABLE: &str = "172.16.0.0/16";

/// The gateways of a cluster.
pub(crate) fn gateways(count: u8) -> Vec<Gateway> {
    let gateway = |n: u8| Gateway {
        name: format!("g{n}"),
        address: Ipv4Addr::new(192, 0, 2, 1 + n),
    };
    (1..=count).map(gateway).collect()
}

/// The gateways of a cluster with a shared address.
pub(crate) fn siblings(count: u8) -> Vec<Gateway> {
    let sibling = |n: u8| Gateway {
        name: format!("g{n}"),
        address: SHARED,
    };
    (1..=count).map(sibling).collect()
}

impl Peer {
    /// One of many peers on one host, with the timers of a real site.
    pub(crate) fn of_crowd(n: u16) -> Self {
        let [high, low] = n.to_be_bytes();
        Self {
            host: 0,
            interval: (500, 1000),
            address: Ipv4Addr::new(198, 18, high, low),
            gateway: SHARED,
            inner: Some(Ipv4Addr::new(10, 20 + high, low, 9)),
            called: false,
            greedy: false,
            lives: [(4 * HOUR, HOUR); 2],
            shortest_life: HOUR,
            dpd: [30_000; 2],
            window: 1,
            sync: true,
            mobike: false,
        }
    }

    /// The peer of a directed run: a site whose packets are dense enough to measure gaps.
    pub(crate) fn of_site(gateway: &Gateway, called: bool) -> Self {
        Self {
            interval: (2, 4),
            gateway: gateway.address,
            called,
            ..Self::of_crowd(2)
        }
    }

    pub(crate) fn draw(n: u8, gateways: &[Gateway], random: &mut Random) -> Self {
        let life = |random: &mut Random| (random.range(4000, 15_000), random.range(2500, 9000));
        let lives = [life(random), life(random)];
        let called = random.one_in(3);
        let inner = Ipv4Addr::new(10, 20, n, 9);
        let inner = (called || random.one_in(2)).then_some(inner);
        Self {
            host: usize::from(n) - 1,
            interval: (30, 90),
            address: Ipv4Addr::new(198, 51, 100, n),
            gateway: random.pick(gateways).address,
            inner,
            called,
            greedy: !called && inner.is_some() && n.is_multiple_of(2),
            lives,
            shortest_life: 60_000,
            dpd: [random.range(800, 3000), random.range(800, 3000)],
            window: *random.pick(&[1, 1, 1, 4]),
            sync: !random.one_in(4),
            mobike: !random.one_in(3),
        }
    }

    /// Keeps a peer clear of three limits of holdover: no SA expires in a split, no split begins
    /// during the rekey of an IKE SA, and the peer keeps its address. Child SAs are rekeyed as
    /// often as before.
    pub(crate) fn outlasting_splits(self) -> Self {
        Self {
            lives: self.lives.map(|(_, child)| (HOUR, child)),
            shortest_life: HOUR,
            mobike: false,
            ..self
        }
    }

    fn common(&self, out: &mut String, name: &str, side: usize) {
        let (ike, _) = self.lives[side];
        let _ = writeln!(
            out,
            "proposals = ['aes256gcm16-prfsha256-x25519']\nrekey_time = '{ike}ms'\nover_time = '60s'\nrand_time = '500ms'\n\
             dpd_delay = '{}ms'\nwindow_size = {}\nmessage_id_sync = {}\nmobike = {}\nlocal.id = '{name}'",
            self.dpd[side], self.window, self.sync, self.mobike
        );
    }

    fn child(&self, out: &mut String, connection: &str, local: &str, remote: &str, side: usize) {
        let (_, life) = self.lives[side];
        let limit = (2 * life).max(self.shortest_life);
        let start = match self.called == (side == 0) {
            true => "start_action = 'start'\n",
            false => "",
        };
        let _ = writeln!(
            out,
            "[connections.{connection}.children.net]\nlocal_ts = ['{local}']\nremote_ts = ['{remote}']\nesp_proposals = ['aes256gcm16']\n\
             rekey_time = '{life}ms'\nrand_time = '300ms'\nlife_time = '{limit}ms'\n{start}"
        );
    }

    /// Returns the peer's networks as configured at the cluster or at the peer, as TOML list items
    /// without the outermost quotes.
    fn network(&self, side: usize) -> String {
        let network = self.inner.map_or("dynamic".to_owned(), |a| {
            let [a, b, c, _] = a.octets();
            format!("{a}.{b}.{c}.0/24")
        });
        match (self.greedy, side) {
            (false, _) => network,
            (true, 0) => format!("{network}', '{POOL}"),
            (true, _) => format!("{network}', '10.99.0.0', '10.99.0.1', '10.99.0.2"),
        }
    }

    fn at_cluster(&self, n: usize, out: &mut String) {
        let _ = writeln!(
            out,
            "[connections.c{n}]\nlocal_addrs = ['{}']\nremote_addrs = ['{}', '{UNREACHABLE}']\nremote.id = 'peer{n}'",
            self.gateway, self.address
        );
        self.common(out, "gw", 0);
        if self.inner.is_none() {
            out.push_str("pools = ['pool']\n");
        }
        self.child(out, &format!("c{n}"), "10.10.2.0/24", &self.network(0), 0);
        if self.greedy {
            // The overlap with the pool is the point.
            let _ = writeln!(out, "priority = {}", n + 1);
        }
        let _ = writeln!(
            out,
            "[secrets.s{n}]\nids = ['gw', 'peer{n}']\nsecret = 'secret of {n}'"
        );
    }

    /// The configuration of the peer itself.
    pub(crate) fn text(&self, n: usize, directory: &Path) -> String {
        let mut out = standalone(&format!("peer{n}"), directory);
        self.at_peer(n, &mut out);
        out
    }

    fn at_peer(&self, n: usize, out: &mut String) {
        let _ = writeln!(
            out,
            "[connections.c{n}]\nlocal_addrs = ['{}', '{UNREACHABLE}']\nremote_addrs = ['{}']\nremote.id = 'gw'",
            self.address, self.gateway
        );
        self.common(out, &format!("peer{n}"), 1);
        if self.inner.is_none() {
            out.push_str("vips = ['0.0.0.0']\n");
        }
        self.child(out, &format!("c{n}"), &self.network(1), "10.10.2.0/24", 1);
        let _ = writeln!(
            out,
            "[secrets.s{n}]\nids = ['gw', 'peer{n}']\nsecret = 'secret of {n}'"
        );
    }
}

fn standalone(name: &str, directory: &Path) -> String {
    format!(
        "[member]\nname = '{name}'\nworkers = 1\nstate_dir = '{}'\n{RETRANSMIT}",
        directory.display()
    )
}

/// The configuration of a host that has the connections of all these peers.
pub(crate) fn crowd(peers: &[Peer], directory: &Path) -> String {
    let mut out = standalone("peers", directory);
    for (n, peer) in (1..).zip(peers) {
        peer.at_peer(n, &mut out);
    }
    out
}

const RETRANSMIT: &str = "[retransmit]\ntimeout = '400ms'\nbase = 1.4\ntries = 8\n";

/// The file with the token of a member that joins.
pub(crate) const TOKEN: &str = "token";

const USUAL_TIMERS: &str = "lease = '1100ms'\nrenew = '120ms'\nheartbeat = '60ms'\n\
                            election_min = '180ms'\nelection_max = '300ms'\n";

/// A member's configuration after an operator has perhaps changed its lease, and so all its timers.
pub(crate) fn with_any_lease(text: &str, random: &mut Random) -> String {
    let timers = [USUAL_TIMERS, "lease = '350ms'\n", "lease = '2s'\n"];
    let chosen: &&str = random.pick(&timers);
    text.replace(USUAL_TIMERS, chosen)
}

/// A member's configuration with the default lease and timers.
pub(crate) fn with_default_lease(text: &str) -> String {
    text.replace(USUAL_TIMERS, "")
}

/// Renders a member's configuration. The initial members form the cluster; later ones join it.
pub(crate) fn member(
    n: usize,
    layout: &Layout,
    gateways: &[Gateway],
    peers: &[Peer],
    directory: &Path,
) -> String {
    let mut out = format!(
        "[member]\nname = 'm{n}'\nworkers = 2\nstate_dir = '{}'\n\
         [cluster]\nlisten = {:?}\nca = 'ca.pem'\ncert = 'm.pem'\nkey = 'm.key'\n\
         realtime = false\n{USUAL_TIMERS}",
        directory.display(),
        layout.addresses(n)
    );
    let joins = n > layout.first;
    out.push_str(if joins { "join = [" } else { "members = [" });
    for m in 1..=layout.first {
        let addresses = layout.addresses(m);
        let arbiter = layout.is_arbiter(m);
        let _ = match joins {
            true => write!(out, "'{}',", addresses[0]),
            false => write!(
                out,
                "{{ name = 'm{m}', address = {addresses:?}, arbiter = {arbiter} }},"
            ),
        };
    }
    out.push_str("]\n");
    if layout.is_arbiter(n) {
        return out + "arbiter = true\n";
    }
    if !layout.holds_over {
        out.push_str("without_quorum = 'stop'\n");
    }
    if joins {
        let _ = writeln!(out, "join_token_file = '{TOKEN}'");
    }
    out.push_str(RETRANSMIT);
    for gateway in gateways {
        let _ = writeln!(
            out,
            "[gateways.{}]\nouter = ['{}/{}']\nshared = {}",
            gateway.name,
            gateway.address,
            if layout.is_routed { 32 } else { 24 },
            layout.is_shared
        );
    }
    let _ = writeln!(out, "[pools.pool]\naddrs = '{POOL}'");
    for (n, peer) in (1..).zip(peers) {
        peer.at_cluster(n, &mut out);
    }
    out
}
