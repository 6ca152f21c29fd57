//! Networks to which two entries lead, so that one would get the packets of the other.

mod claimant;
mod contest;
mod proposal;

use super::Fault;
use crate::Guard;
use claimant::Claimant;
use contest::{Contested, contested};
use evergate_ike::policy::{Connection, Policy};
use evergate_model::selector::SelectorTemplate;
use ipnet::IpNet;
use proposal::{overlap, proposal};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn added<'a>(before: &'a Policy, after: &'a Policy) -> impl Iterator<Item = Fault> {
    let (changed, unchanged): (Vec<_>, Vec<_>) =
        Claimant::others(after).partition(|other| other.within(before) != Some(*other));
    let sites = before.connections.difference(&after.connections).new;
    let mut suspects = Vec::from_iter(sites.into_iter().map(Claimant::Site));
    suspects.extend(changed);
    // Of a pair, the first suspect is blamed: a new entry before a changed one, and the later one.
    suspects.reverse();
    suspects.sort_by_cached_key(|suspect| suspect.within(before).is_some());
    let pairs = suspects.into_iter().flat_map(move |suspect| {
        let others = match suspect {
            // The changed ones find this site by the index.
            Claimant::Site(_) => unchanged.clone(),
            _ => Claimant::others(after).collect(),
        };
        let rivals = sites_near(after, suspect).chain(others);
        rivals.map(move |rival| (suspect, rival))
    });
    let mut reported = BTreeSet::new();
    pairs.filter_map(move |(suspect, rival)| {
        if suspect.id() == rival.id() || reported.contains(&(rival.id(), suspect.id())) {
            return None;
        }
        let new = newly_contested(before, after, suspect, rival)?;
        reported.insert((suspect.id(), rival.id()));
        Some(fault(after, suspect, rival, &new))
    })
}

/// The connections whose remote networks may overlap those of an entry.
fn sites_near<'a>(policy: &'a Policy, entry: Claimant<'a>) -> impl Iterator<Item = Claimant<'a>> {
    let all = &policy.connections;
    let mut near: BTreeMap<&str, &Connection> = BTreeMap::new();
    let named = |connection: &'a Connection| (&connection.name[..], connection);
    if let Claimant::Site(site) = entry {
        for child in &site.children {
            let remote = child.remote_ts.iter();
            for net in remote.flat_map(SelectorTemplate::fixed_networks) {
                match net.prefix_len() {
                    0 => near.extend(all.reaching(net.addr(), child.interface_id()).map(named)),
                    _ => near.extend(all.overlapping(net).map(named)),
                }
            }
        }
    }
    for net in entry.networks() {
        near.extend(all.overlapping(net).map(named));
    }
    near.into_values().map(Claimant::Site)
}

/// The first network that two entries contest, and did not before.
fn newly_contested<'a>(
    before: &Policy,
    after: &'a Policy,
    suspect: Claimant<'a>,
    rival: Claimant<'a>,
) -> Option<Contested<'a>> {
    let now = contested(after, suspect, rival);
    if now.is_empty() {
        return None;
    }
    let former = suspect.within(before).zip(rival.within(before));
    let former = former.map_or(Vec::new(), |(one, other)| contested(before, one, other));
    let is_old = |net: &IpNet| former.iter().any(|old| old.network.contains(net));
    now.into_iter().find(|new| !is_old(&new.network))
}

fn fault(
    policy: &Policy,
    suspect: Claimant<'_>,
    rival: Claimant<'_>,
    contested: &Contested<'_>,
) -> Fault {
    let network = contested.network;
    let claim = match rival {
        Claimant::Site(_) | Claimant::Interface(_) => {
            format!("the {rival} leads to {network} already")
        }
        Claimant::Pool(_) => format!("the {rival} has addresses in {network}"),
        Claimant::Gateway(_) => format!("{network} is in the gateway's own network"),
    };
    let advice = match (suspect, rival) {
        (Claimant::Site(_), Claimant::Site(_)) => {
            "If they belong together, give their children different priorities; otherwise keep \
             them apart by interfaces or marks"
        }
        _ => "If the overlap is intended, give the tunnel's child a priority",
    };
    let child = match suspect {
        Claimant::Site(site) => site.child(contested.child),
        // The interface of a cloud's site has the name of its connection.
        Claimant::Interface(interface) => policy.connection(&interface.name).and_then(|site| {
            let mut children = site.children.iter();
            children.find(|child| child.interface.as_ref() == Some(&interface.name))
        }),
        _ => None,
    };
    let proposal = child.and_then(|child| proposal(policy, child, network));
    let proposal = proposal.unwrap_or_default();
    let mut aliases = child.into_iter().flat_map(|child| child.aliases.iter());
    let key = match aliases.any(|one| overlap(&one.alias, &network)) {
        true => "alias",
        false => "remote_ts",
    };
    let text = format!(
        "{claim}, so packets of the {suspect} and of the {rival} cannot be told apart. {proposal}{advice}"
    );
    let keys = match suspect {
        Claimant::Site(_) => &["children", contested.child, key][..],
        Claimant::Interface(_) => &["routes"],
        Claimant::Pool(_) => &["addrs"],
        Claimant::Gateway(_) => &["inner"],
    };
    let (table, name) = suspect.id();
    Fault::new(Guard::Overlap, table, name, keys, text)
}
