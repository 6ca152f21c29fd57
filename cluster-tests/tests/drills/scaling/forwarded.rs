//! A gateway behind a load balancer that forgets its flows at each takeover, as kube-proxy does.
//!
//! ```text
//! peer1 192.0.2.1 ── 192.0.2.2 balancer 10.77.0.1 ── members 10.77.0.11 ..., ports 10500 and 14500
//! ```

use anyhow::{Context, ensure};
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio, host};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::{self, V4, V6};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

const G: &str = "g1";
const BALANCER: &str = "peer2";

/// The balancer's addresses towards the members that can stand in for a peer's.
const SOURCES: std::ops::Range<usize> = 100..110;

/// Three members behind a balancer.
struct Balanced {
    trio: Trio,
    family: Family,
    /// Whether the balancer replaces the peer's address and port, with others for each flow.
    hides_peer: bool,
    /// The number of times that the balancer was pointed at a member.
    switches: usize,
}

/// The address of host `n` in the members' network.
fn behind(family: Family, n: usize) -> String {
    match family {
        V4 => format!("10.77.0.{n}"),
        V6 => format!("fd00:77::{n}"),
    }
}

impl Balanced {
    fn start(family: Family, hides_peer: bool, change: impl Fn(&mut Connection)) -> Result<Self> {
        let gateway = Gateway {
            outer: vec!["192.0.2.2/32".into(), "2001:db8::2/128".into()],
            ..Gateway::usual()
        };
        // This peer would send plain ESP if it saw no NAT.
        let mut trio = Trio::unstarted(Esp::Plain, gateway, |c| {
            (c.local, c.remote) = ("%any".into(), family.outer(2));
            change(c);
        })?;
        wire(&mut trio)?;
        for n in 0..MEMBERS {
            trio.configure_member(n, "outer_interface = \"lo\"")?;
            let forwarded = "[gateways.g1]\nforwarded = { ike_port = 10500, nat_port = 14500 }\n";
            trio.members[n].reconfigure("[gateways.g1]\n", forwarded)?;
            trio.members[n].spawn(&[])?;
        }
        trio.all_serve()?;
        let mut balanced = Self {
            trio,
            family,
            hides_peer,
            switches: 0,
        };
        let active = balanced.trio.active(G)?;
        balanced.point_at(active)?;
        Ok(balanced)
    }

    /// Delivers to member `n` from now on. A new conntrack zone makes the balancer forget all flows
    /// in the same step.
    fn point_at(&mut self, n: usize) -> Result<()> {
        self.switches += 1;
        let ip = if self.family == V4 { "ip" } else { "ip6" };
        let member = match self.family {
            V4 => behind(V4, 11 + n),
            V6 => format!("[{}]", behind(V6, 11 + n)),
        };
        let source = behind(self.family, SOURCES.start + self.switches);
        let hide = match self.hides_peer {
            true => format!("oifname pods meta l4proto udp snat {ip} to {source} random;"),
            false => String::new(),
        };
        let rules = format!(
            "table inet lb; delete table inet lb; table inet lb {{
             chain zone0 {{ type filter hook prerouting priority -300; ct zone set {}; }}
             chain deliver {{ type nat hook prerouting priority -100;
                 iifname up0 udp dport 500 dnat {ip} to {member}:10500;
                 iifname up0 udp dport 4500 dnat {ip} to {member}:14500; }}
             chain hide {{ type nat hook postrouting priority 100; {hide} }}
             }}",
            self.switches
        );
        self.trio.lab.exec(BALANCER, &["nft", &rules]).map(drop)
    }

    /// Waits until member `n` has been kept from sending `count` more of the packets that its
    /// status counts at this place.
    fn holds_back(&self, n: usize, place: &str, count: u64) -> Result<()> {
        let held = || -> Result<u64> {
            let status = self.trio.members[n].status()?;
            let drops = status.pointer(place).with_context(|| status.to_string())?;
            Ok(drops["send_failed"].as_u64().unwrap_or(0))
        };
        let before = held()?;
        until(secs(30), "the member holds back", || {
            Ok(held()? >= before + count)
        })
    }

    /// Checks that the members have sent nothing but replies.
    fn nobody_spoke_first(&self) -> Result<()> {
        let counter = ["nft", "list counter inet watch first"];
        let said = self.trio.lab.exec(BALANCER, &counter)?;
        ensure!(said.contains("packets 0 "), "{said}");
        Ok(())
    }
}

/// Takes the members off the internet, and puts the balancer in between.
fn wire(trio: &mut Trio) -> Result<()> {
    let lab = &mut trio.lab;
    lab.add_peer(2)?;
    let switch = lab.namespace("gw");
    lab.ip(
        BALANCER,
        &format!("link add pods type veth peer name lb netns {switch}"),
    )?;
    lab.ip("gw", "link set lb master raft up")?;
    lab.ip(BALANCER, "link set pods up")?;
    for n in SOURCES.chain([1]) {
        lab.ip(BALANCER, &format!("addr add {}/24 dev pods", behind(V4, n)))?;
        lab.ip(
            BALANCER,
            &format!("addr add {}/64 dev pods nodad", behind(V6, n)),
        )?;
    }
    lab.sysctl(
        BALANCER,
        &["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"],
    )?;
    let watch = "table inet watch { counter first {}; chain from_members {
        type filter hook prerouting priority -150;
        iifname pods meta l4proto udp ct direction original counter name first; }; }";
    lab.exec(BALANCER, &["nft", watch])?;
    for n in 0..MEMBERS {
        let own = format!("addr add {}/64 dev raft0 nodad", behind(V6, 11 + n));
        let routes = [V4, V6].map(|family| format!("route add default via {}", behind(family, 1)));
        for command in ["link del up0", &own, &routes[0], &routes[1]] {
            lab.ip(&host(n), command)?;
        }
    }
    Ok(())
}

/// Kills the active member under traffic, and then hands the gateway back to it. Its kernel still
/// knows the peer's flow by then, but the balancer does not.
fn the_tunnel_follows(family: Family, hides_peer: bool, mobike: bool) -> Result<()> {
    let mut lb = Balanced::start(family, hides_peer, |c| c.mobike = mobike)?;
    let spis = lb.trio.up(G)?;
    let established = now();
    let flow = lb.trio.traffic(V4, 10)?;
    flow.runs(20, secs(20))?;
    let first = lb.trio.active(G)?;
    lb.trio.members[first].kill9()?;
    for is_handover in [false, true] {
        if is_handover {
            lb.trio.start_again(first)?;
            lb.trio.move_to(first, G, first)?;
        }
        let successor = lb.trio.active(G)?;
        assert_eq!(successor == first, is_handover);
        lb.holds_back(successor, "/data_plane/drops", 10)?;
        lb.point_at(successor)?;
        flow.runs(50, secs(20))?;
        lb.trio.keeps(G, &spis)?;
    }
    flow.stop().has_no_duplicate()?;
    // Requests of both ends pass the new mapping.
    lb.trio.members[first].rekey_child(C1)?;
    lb.trio.peer.rekey_ike(C1)?;
    lb.trio
        .agree_on(G, 1, |now| now.ike.is_disjoint(&spis.ike))?;
    lb.nobody_spoke_first()?;
    let found = lb.trio.finish()?;
    assert_eq!(found.esp_plain, 0, "a balancer passes no plain ESP");
    found.nobody_authenticated_after(established)
}

#[drill]
fn a_balancer_that_keeps_the_peers_address() -> Result<()> {
    the_tunnel_follows(V4, false, false)
}

#[drill]
fn a_balancer_that_hides_a_mobike_peer() -> Result<()> {
    the_tunnel_follows(V4, true, true)
}

#[drill]
fn a_balancer_that_hides_a_peer_on_ipv6() -> Result<()> {
    the_tunnel_follows(V6, true, false)
}

/// The successor's liveness checks cannot leave, far more often than it would repeat one.
#[drill]
fn an_idle_peer_keeps_its_sa_until_it_sends_again() -> Result<()> {
    let mut lb = Balanced::start(V4, true, |c| {
        c.remote_dpd = Some(1);
        c.retransmit = "timeout = \"300ms\"\nbase = 1.5\ntries = 3".into();
    })?;
    let spis = lb.trio.up(G)?;
    let first = lb.trio.active(G)?;
    lb.trio.members[first].kill9()?;
    let successor = lb.trio.active(G)?;
    lb.point_at(successor)?;
    lb.holds_back(successor, "/ike_drops", 8)?;
    lb.trio.keeps(G, &spis)?;
    let flow = lb.trio.traffic(V4, 10)?;
    flow.runs(20, secs(20))?;
    flow.stop().has_no_duplicate()?;
    // A peer that can be reached and does not answer is dead, as anywhere.
    lb.trio.peer.process().kill9()?;
    until(secs(60), "the SA ends", || {
        Ok(lb.trio.sas_of(successor)?.is_empty())
    })?;
    lb.nobody_spoke_first()?;
    lb.trio.finish().map(drop)
}
