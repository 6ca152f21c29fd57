//! The networks that two entries both claim, although the policy neither says that they belong
//! together nor keeps them apart.

use super::claimant::Claimant;
use evergate_ike::policy::{
    ChildConfig, ChildMode, Connection, Policy, TunnelInterface, common_networks,
};
use evergate_model::selector::{SelectorTemplate, TrafficSelector};
use ipnet::IpNet;

/// The kernel's main routing table.
const MAIN_TABLE: u32 = 254;

/// A network that two entries claim.
pub(super) struct Contested<'a> {
    pub(super) network: IpNet,
    /// The child that claims it, of the first of the entries that is a site.
    pub(super) child: &'a str,
}

pub(super) fn contested<'a>(
    policy: &'a Policy,
    one: Claimant<'a>,
    other: Claimant<'a>,
) -> Vec<Contested<'a>> {
    match (one, other) {
        (Claimant::Site(one), Claimant::Site(other)) => between_sites(one, other),
        (Claimant::Site(site), entry) | (entry, Claimant::Site(site)) => {
            with_site(policy, site, entry)
        }
        (Claimant::Interface(interface), entry) | (entry, Claimant::Interface(interface)) => {
            let networks = with_interface(policy, interface, entry).into_iter();
            let child = "";
            networks
                .map(|network| Contested { network, child })
                .collect()
        }
        // The validation keeps pools apart, and a pool may be a part of the gateway's network.
        _ => Vec::new(),
    }
}

fn between_sites<'a>(one: &'a Connection, other: &'a Connection) -> Vec<Contested<'a>> {
    let mut all = Vec::new();
    if one.disabled || other.disabled || may_have_one_peer(one, other) {
        return all;
    }
    for ours in &one.children {
        for theirs in other.children.iter().filter(|c| !are_apart(ours, c)) {
            let pairs =
                fixed(&ours.remote_ts).flat_map(|a| fixed(&theirs.remote_ts).map(move |b| (a, b)));
            // A default route gives way to any other network.
            let common = pairs.filter_map(|(a, b)| {
                a.intersect(b)
                    .filter(|_| is_default_route(a) == is_default_route(b))
            });
            let child = &ours.name[..];
            let networks = common.flat_map(|selector| selector.networks());
            all.extend(networks.map(|network| Contested { network, child }));
        }
    }
    all
}

/// Whether two connections may be two ways to the same peer, or one of them a catch-all that has
/// the other's peer among its own.
fn may_have_one_peer(one: &Connection, other: &Connection) -> bool {
    let is_anywhere = |c: &Connection| c.remote_addrs.is_empty() && c.remote_names.is_empty();
    let may_meet = is_anywhere(one)
        || is_anywhere(other)
        || !common_networks(&one.remote_addrs, &other.remote_addrs).is_empty()
        || one
            .remote_names
            .iter()
            .any(|n| other.remote_names.contains(n));
    match (one.remote_id.exact(), other.remote_id.exact()) {
        (Some(a), Some(b)) => a.is_equivalent(b),
        (Some(id), None) => may_meet && other.remote_id.matches(id),
        (None, Some(id)) => may_meet && one.remote_id.matches(id),
        (None, None) => may_meet,
    }
}

/// Whether something else than the destination decides which of two children gets a packet.
fn are_apart(one: &ChildConfig, other: &ChildConfig) -> bool {
    let is_dynamic = |ts: &SelectorTemplate| matches!(ts, SelectorTemplate::Dynamic { .. });
    let has_common_source = || {
        let [ours, theirs] = [one, other].map(sources);
        let meets = |a: &TrafficSelector| theirs.iter().any(|b| a.intersect(b).is_some());
        ours.iter().any(meets)
            || [one, other]
                .iter()
                .all(|c| c.local_ts.iter().any(is_dynamic))
    };
    one.interface != other.interface
        || one.marks.mark_out != other.marks.mark_out
        || one.priority != other.priority
        || !has_common_source()
}

/// The sources of a child's packets, before and after its NAT.
fn sources(child: &ChildConfig) -> Vec<TrafficSelector> {
    let real = child.nat.real_networks().map(TrafficSelector::network);
    fixed(&child.local_ts).copied().chain(real).collect()
}

fn with_site<'a>(policy: &Policy, site: &'a Connection, entry: Claimant<'a>) -> Vec<Contested<'a>> {
    let mut all = Vec::new();
    // The peers of a catch-all narrow its networks, and a peer with an address of a pool has that.
    let is_one_peer = site.remote_id.exact().is_some() || site.can_call_peer();
    let has_pool = matches!(entry, Claimant::Pool(_)) && !site.pools.is_empty();
    if site.disabled || !is_one_peer || has_pool {
        return all;
    }
    let claimed = entry.networks();
    let is_plain = |child: &&ChildConfig| {
        child.interface.is_none()
            && child.priority == 0
            && child.marks.mark_out.is_none()
            && child.mode != ChildMode::Transport
    };
    for child in site.children.iter().filter(is_plain) {
        let mut remote = Vec::from_iter(fixed(&child.remote_ts).flat_map(|ts| ts.networks()));
        // A tunnel may lead to the peer's own address, wherever that is.
        remote.retain(|net| net.prefix_len() > 0 && !site.remote_addrs.contains(net));
        let child = &child.name[..];
        let networks = overlap(&remote, entry, &claimed).into_iter();
        all.extend(networks.map(|network| Contested { network, child }));
    }
    if let Claimant::Interface(interface) = entry
        && !all.is_empty()
        && (interface.table != MAIN_TABLE || is_deliberate(policy, interface))
    {
        all.clear();
    }
    all
}

fn with_interface(policy: &Policy, interface: &TunnelInterface, entry: Claimant<'_>) -> Vec<IpNet> {
    let routes = Claimant::Interface(interface).networks();
    let common = overlap(&routes, entry, &entry.networks());
    let is_apart = || match entry {
        Claimant::Interface(other) => {
            other.table != interface.table || is_deliberate(policy, other)
        }
        _ => interface.table != MAIN_TABLE,
    };
    match common.is_empty() || is_apart() || is_deliberate(policy, interface) {
        true => Vec::new(),
        false => common,
    }
}

/// The parts of some remote networks that an entry has `claimed` too.
fn overlap(remote: &[IpNet], entry: Claimant<'_>, claimed: &[IpNet]) -> Vec<IpNet> {
    let mut common = common_networks(remote, claimed);
    // A remote network may contain the gateway's own, which is then an exception from it.
    if let Claimant::Gateway(_) = entry {
        common.retain(|net| remote.contains(net));
    }
    common
}

/// Whether a child of this interface has a priority, or its routes lead to the addresses of pools.
fn is_deliberate(policy: &Policy, interface: &TunnelInterface) -> bool {
    policy.connections.representatives().any(|connection| {
        let children = connection.children.iter();
        let mut own = children.filter(|c| c.interface.as_ref() == Some(&interface.name));
        own.any(|child| child.priority != 0 || !connection.pools.is_empty())
    })
}

fn fixed(templates: &[SelectorTemplate]) -> impl Iterator<Item = &TrafficSelector> {
    templates.iter().filter_map(|template| match template {
        SelectorTemplate::Fixed(selector) => Some(selector),
        SelectorTemplate::Dynamic { .. } => None,
    })
}

fn is_default_route(selector: &TrafficSelector) -> bool {
    selector.networks().iter().any(|net| net.prefix_len() == 0)
}
