//! Watches the links, routes and next hops that each virtual gateway would use on this member,
//! whether or not this member serves the gateway. The leader compares the members' results
//! ([`UplinkHealth`]), which include the progress of their workers.
//!
//! The checks use the member's own address on a link, never a gateway's, so the owner looks neither
//! better nor worse for being the owner.

mod status;
pub use status::{UplinkFault, Uplinks};

use self::status::Checked;
use crate::{
    addresses::addresses, cluster::MemberContext, progress::ProgressWatch, streamed::Streams,
};
use evergate_catalog::log;
use evergate_config::{MemberTable, UplinkCheck};
use evergate_host::{
    HostLink, LOOPBACK, NetworkChanges, NetworkWatch, boot_time, host_links,
    uplink::{Neighbour, NextHop, UplinkProbe},
};
use evergate_ike::policy::{Connection, GatewayConfig, Policy};
use evergate_ownership::placement::{Impairment, UplinkHealth, UplinkHealthTracker};
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

/// Interval between checks. The kernel does not report that a next hop has become silent unless it
/// is probed, and a stall of the workers is the absence of events.
const PERIOD: Duration = Duration::from_millis(250);
evergate_catalog::limits! {
    /// Peers whose route is checked, for each outer address. Most share a next hop.
    const PEERS: usize = 8;
}
/// Placeholder addresses for peers at unknown addresses, which the default routes lead to (RFC 7600
/// §6, RFC 9637).
const ANYBODY: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)),
    IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 8)),
];

/// Starts the thread that checks until the member stops. `mark` is the firewall mark of outer
/// packets.
pub(crate) fn watch(
    context: MemberContext,
    streams: Streams,
    member: &MemberTable,
    mark: u32,
    stop: CancellationToken,
) {
    let start = || -> io::Result<_> {
        let mut checker = Checker {
            member: member.clone(),
            probe: UplinkProbe::open(mark)?,
            // No device and no port is ours here, so that every change counts.
            watch: NetworkWatch::open("", u32::MAX)?,
            links: host_links(),
            policy: Arc::default(),
            peers: HashMap::new(),
            routed: BTreeSet::new(),
            tracker: UplinkHealthTracker::default(),
        };
        let (mut workers, mut delay) = (ProgressWatch::new(), Duration::ZERO);
        thread::Builder::new()
            .name("evergate-uplink".to_owned())
            .spawn(move || {
                while !stop.is_cancelled() {
                    let progress = workers.check(&context.gateways, delay);
                    let policy = context.gateways.parts.policy.load_full();
                    let (mut uplink_health, faults) = checker.check(policy, progress.is_stalled);
                    uplink_health.is_observed &= !streams.is_catching_up();
                    let uplinks = &context.coordinator.uplinks;
                    log_changes(&uplinks.faults(), &faults);
                    let has_changed = uplinks.lock().uplink_health != uplink_health;
                    *uplinks.lock() = Checked {
                        uplink_health,
                        faults,
                        progress,
                    };
                    if has_changed {
                        context.coordinator.look_at_fitness();
                    }
                    let due = Instant::now() + PERIOD;
                    thread::sleep(PERIOD);
                    delay = due.elapsed();
                }
            })
    };
    if let Err(error) = start() {
        log!(NetworkWatchFailed, "cannot check links and routes: {error}");
    }
}

fn log_changes(before: &BTreeSet<UplinkFault>, now: &BTreeSet<UplinkFault>) {
    for fault in now.difference(before) {
        log!(
            UplinkFailed,
            "{fault}: gateways move to members without this fault"
        );
    }
    for fault in before.difference(now) {
        log!(UplinkRecovered, "uplink recovered: {fault}");
    }
}

struct Checker {
    member: MemberTable,
    probe: UplinkProbe,
    watch: NetworkWatch,
    /// This host's links, which are read again when `watch` reports a change.
    links: Vec<HostLink>,
    policy: Arc<Policy>,
    /// The peers or inner probes to check, by a gateway's address.
    peers: HashMap<IpAddr, Vec<IpAddr>>,
    /// Our addresses that have had a default route. An address that never had one may not need one.
    routed: BTreeSet<IpAddr>,
    tracker: UplinkHealthTracker,
}

/// The results of one check so far. Gateways mostly share links and peers.
struct Round {
    links: Vec<HostLink>,
    next_hops: HashMap<(Option<IpAddr>, IpAddr), NextHop>,
    silent: HashMap<Neighbour, bool>,
}

impl Checker {
    /// Returns the uplink health, and the faults that an operator should know of.
    fn check(
        &mut self,
        policy: Arc<Policy>,
        is_stalled: bool,
    ) -> (UplinkHealth, BTreeSet<UplinkFault>) {
        if !Arc::ptr_eq(&policy, &self.policy) {
            let outer = policy.gateways.iter().flat_map(|g| &g.outer);
            self.peers = outer
                .map(|net| (net.addr(), peers(&policy, net.addr())))
                .collect();
            let inner = policy.gateways.iter().flat_map(|g| &g.inner);
            for address in inner.map(IpNet::addr) {
                let probes = self.member.inner_probes.iter().copied();
                // A probe of a gateway's address would succeed only on the gateway's owner.
                let probes = probes.filter(|probe| {
                    probe.is_ipv4() == address.is_ipv4()
                        && addresses(&policy).all(|net| net.addr() != *probe)
                });
                self.peers.entry(address).or_default().extend(probes);
            }
            self.policy = Arc::clone(&policy);
        }
        let changes = self.watch.wait(Duration::ZERO);
        if changes.ok().is_none_or(NetworkChanges::anything) {
            self.links = host_links();
        }
        let mut round = Round {
            links: self.links.clone(),
            next_hops: HashMap::new(),
            silent: HashMap::new(),
        };
        let floating: BTreeSet<IpAddr> = addresses(&policy).map(|net| net.addr()).collect();
        for link in &mut round.links {
            link.addresses.retain(|net| !floating.contains(&net.addr()));
        }
        let is_on = self.member.uplink_check != UplinkCheck::None;
        let gateways = policy.gateways.iter().filter(|_| is_on);
        let found: BTreeMap<_, _> = gateways
            .map(|g| (g.id, self.faults(g, &mut round)))
            .collect();
        let seen = policy.gateways.iter().map(|g| {
            let faults = found.get(&g.id).map_or(&[][..], Vec::as_slice);
            (g.id, impairment(faults, is_stalled))
        });
        let uplink_health = self.tracker.observe(boot_time(), seen.collect());
        let lasting = found
            .into_iter()
            .filter(|(id, _)| uplink_health.of(*id).lasting != Impairment::default());
        let mut faults: BTreeSet<UplinkFault> = lasting.flat_map(|(_, faults)| faults).collect();
        faults.retain(
            |f| !matches!(f, UplinkFault::NoDefaultRoute(from) if !self.routed.contains(from)),
        );
        (uplink_health, faults)
    }

    fn faults(&mut self, gateway: &GatewayConfig, round: &mut Round) -> Vec<UplinkFault> {
        let outer = gateway
            .outer
            .iter()
            .map(|net| (*net, self.member.outer_interface.clone()));
        let inner = gateway
            .inner
            .iter()
            .map(|net| (*net, self.member.inner_interface.clone()));
        let mut faults = Vec::new();
        for (address, named) in outer.chain(inner).collect::<Vec<_>>() {
            let link = link_of(&round.links, address, named.as_deref());
            // Packets of a routed gateway leave by whichever link leads to the peer.
            let is_routed =
                gateway.forwarded.is_none() && link.is_some_and(|(link, _)| link.name == LOOPBACK);
            let address = address.addr();
            match link {
                None => faults.push(UplinkFault::NoLink(address)),
                Some((link, _)) if !link.has_carrier => {
                    faults.push(UplinkFault::NoCarrier(link.name.clone()));
                }
                Some((_, own))
                    if (own.is_some() || is_routed)
                        && self.member.uplink_check >= UplinkCheck::Route =>
                {
                    for peer in self.peers.get(&address).cloned().unwrap_or_default() {
                        faults.extend(self.reach((address, own), peer, round));
                    }
                }
                Some(_) => {}
            }
        }
        faults
    }

    /// Checks the way to a peer for a gateway's address, from this host's address beside it if
    /// there is one.
    fn reach(
        &mut self,
        (address, beside): (IpAddr, Option<IpAddr>),
        peer: IpAddr,
        round: &mut Round,
    ) -> Option<UplinkFault> {
        let next_hop = round.next_hops.entry((beside, peer));
        let next_hop = *next_hop.or_insert_with(|| self.probe.next_hop(beside, peer));
        let own = beside.unwrap_or(address);
        let is_anybody = ANYBODY.contains(&peer);
        if is_anybody && next_hop != NextHop::None {
            self.routed.insert(own);
        }
        if let (None, NextHop::Neighbour(hop)) = (beside, next_hop)
            && let Some(link) = without_carrier(&round.links, hop.device)
        {
            return Some(UplinkFault::NoUplink(link));
        }
        match next_hop {
            NextHop::None if is_anybody => Some(UplinkFault::NoDefaultRoute(own)),
            NextHop::None if self.member.inner_probes.contains(&peer) => {
                Some(UplinkFault::NoInnerRoute(peer))
            }
            NextHop::None => Some(UplinkFault::NoRoute(peer)),
            // A default route without a router leads to no particular neighbour.
            NextHop::Neighbour(hop) if ANYBODY.contains(&hop.address) => None,
            NextHop::Neighbour(hop) if self.member.uplink_check == UplinkCheck::Neighbour => {
                let silent = round.silent.entry(hop);
                let is_silent =
                    *silent.or_insert_with(|| self.probe.is_silent(hop, Instant::now()));
                is_silent.then_some(UplinkFault::Silent(hop.address))
            }
            NextHop::Neighbour(_) | NextHop::Other => None,
        }
    }
}

fn impairment(faults: &[UplinkFault], is_stalled: bool) -> Impairment {
    let of_link = |f: &&UplinkFault| {
        matches!(
            f,
            UplinkFault::NoLink(_) | UplinkFault::NoCarrier(_) | UplinkFault::NoUplink(_)
        )
    };
    let links = faults.iter().filter(of_link).count();
    let small = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
    Impairment {
        links: small(links),
        is_stalled,
        peers: small(faults.len() - links),
    }
}

/// Returns the name of a device, if it has no carrier.
fn without_carrier(links: &[HostLink], device: u32) -> Option<String> {
    let name = nix::net::if_::if_indextoname(device).ok()?;
    let link = links
        .iter()
        .find(|link| link.name.as_bytes() == name.as_bytes())?;
    (!link.has_carrier).then(|| link.name.clone())
}

/// Returns the link that has or would get a gateway's address, and the member's own address in the
/// same network, if it has one.
fn link_of<'l>(
    links: &'l [HostLink],
    address: IpNet,
    named: Option<&str>,
) -> Option<(&'l HostLink, Option<IpAddr>)> {
    let allowed = links
        .iter()
        .filter(|link| named.is_none_or(|name| link.name == name));
    let near = allowed.map(|link| {
        let around = link
            .addresses
            .iter()
            .filter(|net| net.contains(&address.addr()));
        (link, around.max_by_key(|net| net.prefix_len()))
    });
    let (link, own) = near.max_by_key(|(_, own)| own.map(|net| net.prefix_len()))?;
    if named.is_some() || own.is_some() {
        return Some((link, own.map(IpNet::addr)));
    }
    let is_single = address.prefix_len() == address.max_prefix_len();
    let loopback = links.iter().find(|link| is_single && link.name == LOOPBACK);
    loopback.map(|link| (link, None))
}

/// Returns some of the peers that may use an outer address. All members choose the same peers.
fn peers(policy: &Policy, outer: IpAddr) -> Vec<IpAddr> {
    let may_use = |c: &&Connection| {
        c.local_addrs.is_empty() || c.local_addrs.iter().any(|net| net.contains(&outer))
    };
    let connections = || policy.connections.iter().filter(may_use);
    let is_anywhere = connections().any(|c| c.remote_hosts().next().is_none());
    let unknown = ANYBODY.into_iter().filter(|_| is_anywhere);
    let all = unknown.chain(connections().flat_map(|c| c.remote_hosts()));
    let mut peers = Vec::new();
    for peer in all.filter(|peer| peer.is_ipv4() == outer.is_ipv4()) {
        if peers.len() < PEERS && !peers.contains(&peer) {
            peers.push(peer);
        }
    }
    peers
}
