//! Examines this host's links, routes and next hops.
//!
//! The checks use the member's own address on a link, never a gateway's, so the owner looks neither
//! better nor worse for being the owner.

use super::{
    LinkReport, LinkSensor, MemberPaths, Surveyor, UplinkFault,
    inquiry::{Attachment, Inquiry},
};
use crate::addresses::addresses;
use evergate_config::{MemberTable, UplinkCheck};
use evergate_host::{
    HostLink, LOOPBACK, NetworkChanges, NetworkWatch, host_links,
    uplink::{Neighbour, NextHop, UplinkProbe},
};
use evergate_ike::policy::{Connection, GatewayConfig, Policy};
use evergate_model::GatewayId;
use evergate_ownership::{placement::Impairment, survey::LinkView};
use evergate_tasks::Task;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::runtime::Handle;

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

/// The [`LinkSensor`] of a real host.
pub(crate) struct Checker {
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
    /// What the last check has found for each address of each gateway.
    attachments: BTreeMap<GatewayId, Vec<Attachment>>,
    inquiries: BTreeMap<GatewayId, Inquiry>,
    runtime: Handle,
}

/// The results of one check so far. Gateways mostly share links and peers.
struct Round {
    links: Vec<HostLink>,
    members: MemberPaths,
    next_hops: HashMap<(Option<IpAddr>, IpAddr), NextHop>,
    silent: HashMap<Neighbour, bool>,
}

impl LinkSensor for Checker {
    fn check(
        &mut self,
        policy: Arc<Policy>,
        members: &MemberPaths,
    ) -> BTreeMap<GatewayId, LinkReport> {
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
            members: members.clone(),
            next_hops: HashMap::new(),
            silent: HashMap::new(),
        };
        let floating: BTreeSet<IpAddr> = addresses(&policy).map(|net| net.addr()).collect();
        for link in &mut round.links {
            link.addresses.retain(|net| !floating.contains(&net.addr()));
        }
        self.attachments.clear();
        let gateways = policy.gateways.iter();
        gateways
            .map(|g| (g.id, self.report(g, &mut round)))
            .collect()
    }

    fn ask(&mut self, gateway: GatewayId, surveyor: &Surveyor, for_rival: bool) {
        let Some(attachments) = self.attachments.get(&gateway) else {
            return;
        };
        if self.member.uplink_check == UplinkCheck::Neighbour {
            let inquiry = self.inquiries.entry(gateway).or_default();
            for attachment in attachments {
                inquiry.ask(attachment, &mut self.probe, surveyor, for_rival);
            }
        }
    }

    fn answers(&mut self, gateway: GatewayId, surveyor: &Surveyor) -> Vec<LinkView> {
        let attachments = self
            .attachments
            .get(&gateway)
            .map_or(&[][..], Vec::as_slice);
        let inquiry = self.inquiries.entry(gateway).or_default();
        inquiry.answers(attachments, surveyor)
    }

    fn end_survey(&mut self, gateway: GatewayId) {
        // Closing the sockets would delay the surveys of other gateways.
        let inquiry = self.inquiries.remove(&gateway);
        Task::contained("close-sockets")
            .on(&self.runtime)
            .spawn_blocking(move || drop(inquiry));
    }
}

impl Checker {
    /// Opens the netlink sockets. `mark` is the firewall mark of outer packets.
    pub(crate) fn open(member: &MemberTable, mark: u32) -> io::Result<Self> {
        Ok(Self {
            member: member.clone(),
            probe: UplinkProbe::open(mark)?,
            // No device and no port is ours here, so that every change counts.
            watch: NetworkWatch::open("", u32::MAX)?,
            links: host_links(),
            policy: Arc::default(),
            peers: HashMap::new(),
            routed: BTreeSet::new(),
            attachments: BTreeMap::new(),
            inquiries: BTreeMap::new(),
            runtime: Handle::current(),
        })
    }

    fn report(&mut self, gateway: &GatewayConfig, round: &mut Round) -> LinkReport {
        if self.member.uplink_check == UplinkCheck::None {
            return LinkReport::default();
        }
        let outer = gateway.outer.iter().map(|net| Attachment::new(*net, true));
        let inner = gateway.inner.iter().map(|net| Attachment::new(*net, false));
        let mut attachments: Vec<Attachment> = outer.chain(inner).collect();
        let each = attachments
            .iter_mut()
            .flat_map(|a| self.examine(a, gateway, round));
        let mut faults: Vec<UplinkFault> = each.collect();
        let impairment = impairment(&faults);
        faults.retain(|fault| !self.is_usual(fault));
        let outer = attachments.iter().filter(|a| a.is_outer);
        let is_deaf = outer.filter_map(|a| a.works).max() == Some(false);
        self.attachments.insert(gateway.id, attachments);
        LinkReport {
            impairment,
            faults,
            is_deaf,
        }
    }

    /// Whether a fault is only the lack of a default route that there never was.
    fn is_usual(&self, fault: &UplinkFault) -> bool {
        matches!(fault, UplinkFault::NoDefaultRoute(from) if !self.routed.contains(from))
    }

    /// Fills in what is known of the link of a gateway's address, and returns its faults.
    fn examine(
        &mut self,
        attachment: &mut Attachment,
        gateway: &GatewayConfig,
        round: &mut Round,
    ) -> Vec<UplinkFault> {
        let named = match attachment.is_outer {
            true => self.member.outer_interface.as_deref(),
            false => self.member.inner_interface.as_deref(),
        };
        let address = attachment.address.addr();
        let (link, own) = match link_of(&round.links, attachment.address, named) {
            None => return vec![UplinkFault::NoLink(address)],
            Some((link, _)) if !link.has_carrier => {
                return vec![UplinkFault::NoCarrier(link.name.clone())];
            }
            Some(found) => found,
        };
        attachment.link = Some(link.name.clone());
        attachment.own = own;
        attachment.works = None;
        // Packets of a routed gateway leave by whichever link leads to the peer.
        let is_routed = gateway.forwarded.is_none() && link.name == LOOPBACK;
        let mut faults = Vec::new();
        if (own.is_none() && !is_routed) || self.member.uplink_check < UplinkCheck::Route {
            return faults;
        }
        if self.member.uplink_check == UplinkCheck::Neighbour
            && let Some(lost) = round.members.lost_in(&link.addresses)
        {
            let link = link.name.clone();
            faults.push(UplinkFault::NoMember { link, lost });
        }
        for peer in self.peers.get(&address).cloned().unwrap_or_default() {
            let fault = self.reach((address, own), peer, round);
            // A peer on the link that does not answer may be down itself.
            let is_ours = |fault: &UplinkFault| *fault != UplinkFault::Silent(peer);
            if !fault.as_ref().is_some_and(|fault| self.is_usual(fault)) {
                attachment.works = attachment
                    .works
                    .max(Some(!fault.as_ref().is_some_and(is_ours)));
            }
            if let Some(NextHop::Neighbour(hop)) = round.next_hops.get(&(own, peer))
                && !ANYBODY.contains(&hop.address)
            {
                attachment.add_hop(*hop, fault.is_none());
            }
            faults.extend(fault);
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

fn impairment(faults: &[UplinkFault]) -> Impairment {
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
        is_stalled: false,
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
    let may_use = |c: &Connection| {
        c.local_addrs.is_empty() || c.local_addrs.iter().any(|net| net.contains(&outer))
    };
    let has_host = |c: &Connection| c.remote_hosts().next().is_some();
    let connections = &policy.connections;
    let is_anywhere = connections
        .representatives()
        .any(|c| may_use(c) && !has_host(c));
    let known = connections.with_settings(|c| may_use(c) && has_host(c));
    let unknown = ANYBODY.into_iter().filter(|_| is_anywhere);
    let all = unknown.chain(known.into_iter().flat_map(Connection::remote_hosts));
    let mut peers = Vec::new();
    for peer in all.filter(|peer| peer.is_ipv4() == outer.is_ipv4()) {
        if peers.len() == PEERS {
            break;
        }
        if !peers.contains(&peer) {
            peers.push(peer);
        }
    }
    peers
}
