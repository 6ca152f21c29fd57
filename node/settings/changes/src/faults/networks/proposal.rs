//! The alias with which a site could keep a network that another entry has too.

use super::claimant::Claimant;
use evergate_ike::policy::{ChildConfig, ChildMode, Policy};
use evergate_model::{alias::Alias, selector::SelectorTemplate};
use ipnet::IpNet;

/// The shared address space (RFC 6598), and a unique local prefix (RFC 4193).
const RANGES: [&str; 2] = ["100.64.0.0/10", "fd64::/16"];

/// The number of prefixes that are tried: all /24 of the first range.
const TRIES: usize = 1 << 14;

/// A sentence that proposes an alias for the contested network of a child. It ends with a blank.
pub(super) fn proposal(policy: &Policy, child: &ChildConfig, contested: IpNet) -> Option<String> {
    let new = free_alias(policy, child, contested)?;
    let Alias { real, alias } = new;
    let beside = match child.aliases.iter().any(|old| !overlap(&old.real, &real)) {
        true => ", beside its other aliases",
        false => "",
    };
    let route = match child.interface {
        Some(_) => " and route the alias",
        None => "",
    };
    Some(format!(
        "If they are different networks, give the site `--alias {new}`, or its child alias = {{ \"{real}\" = \"{alias}\" }}{route}{beside}. "
    ))
}

/// An alias that nothing in the policy uses, for the network of a child that has `contested`.
fn free_alias(policy: &Policy, child: &ChildConfig, contested: IpNet) -> Option<Alias> {
    let selected = child.remote_ts.iter();
    let mut interfaces = policy.interfaces.iter();
    let own = match interfaces.find(|one| child.interface.as_ref() == Some(&one.name)) {
        Some(interface) => interface.routes.clone(),
        None => selected
            .flat_map(SelectorTemplate::fixed_networks)
            .collect(),
    };
    let seen = *own.iter().find(|net| overlap(net, &contested))?;
    if child.mode == ChildMode::Transport {
        return None;
    }
    let real = *child.aliases.translate_networks(&[seen]).first()?;
    let mut taken = Vec::from_iter(Claimant::others(policy).flat_map(Claimant::networks));
    taken.extend(
        child
            .local_ts
            .iter()
            .flat_map(SelectorTemplate::fixed_networks),
    );
    taken.retain(|net| net.prefix_len() > 0);
    taken.push(real);
    let ranges = RANGES.iter().filter_map(|text| text.parse::<IpNet>().ok());
    let mut ranges = ranges.filter(|range| range.addr().is_ipv4() == real.addr().is_ipv4());
    // Providers and overlay networks tend to use the first prefix.
    let mut candidates = ranges
        .next()?
        .subnets(real.prefix_len())
        .ok()?
        .take(TRIES)
        .skip(1);
    let alias = candidates.find(|candidate| {
        !taken.iter().any(|net| overlap(net, candidate))
            && policy.connections.overlapping(*candidate).next().is_none()
    })?;
    Some(Alias { real, alias })
}

pub(super) fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}
