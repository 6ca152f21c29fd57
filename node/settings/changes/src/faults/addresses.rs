//! Fixed addresses of users that belong to other hosts. The gateway routes a fixed address into the
//! tunnels, and so would cut such a host off for everybody.

use super::Fault;
use crate::Guard;
use evergate_config::PolicyTable;
use evergate_ike::policy::Policy;
use std::{cell::LazyCell, collections::HashMap, net::IpAddr};

/// The addresses that a policy shows to be those of other hosts.
struct Servers<'a> {
    policy: &'a Policy,
    /// The single hosts that rules lead to, each with the name of such a rule.
    in_rules: HashMap<IpAddr, &'a str>,
}

impl<'a> Servers<'a> {
    fn of(policy: &'a Policy) -> Self {
        let mut in_rules = HashMap::new();
        for rule in policy.access.rules.iter() {
            let hosts = rule.to.iter().filter(|to| to.start == to.end);
            in_rules.extend(hosts.map(|to| (to.start, &rule.name[..])));
        }
        Self { policy, in_rules }
    }

    /// Says why no user can have this fixed address; `None` if one can.
    fn objection(&self, address: IpAddr) -> Option<String> {
        let whose = self.owner(address)?;
        Some(format!(
            "{address} {whose}: as a fixed address it would cut that host off, expected an address \
             in a pool, or in a network that has no other hosts"
        ))
    }

    fn owner(&self, address: IpAddr) -> Option<String> {
        let policy = self.policy;
        if let Some(pool) = policy.pools.iter().find(|pool| pool.dns.contains(&address)) {
            return Some(format!("is a DNS server of pool {:?}", pool.name));
        }
        if policy.pool_of(address).is_some() {
            return None;
        }
        if let Some(rule) = self.in_rules.get(&address) {
            return Some(format!("is a server in rule {rule:?}"));
        }
        let mut links = policy.gateways.iter().flat_map(|gateway| &gateway.inner);
        let link = links.find(|link| link.contains(&address))?.trunc();
        Some(format!(
            "is in the gateway's own network {link}, where a host may have it"
        ))
    }
}

pub(super) fn added<'a>(before: &'a Policy, after: &'a Policy) -> impl Iterator<Item = Fault> {
    let servers = LazyCell::new(|| Servers::of(after));
    let changed = after.users.difference(&before.users);
    changed.filter_map(move |(name, user)| {
        let had = before.users.get(name).map_or(&[][..], |old| &old.addresses);
        let mut new = user.addresses.iter().filter(|a| !had.contains(a));
        let objection = new.find_map(|address| servers.objection(*address))?;
        let text = format!("user {name:?}: {objection}");
        Some(Fault::new(
            Guard::ServerAddress,
            PolicyTable::Users,
            name,
            &["addresses"],
            text,
        ))
    })
}
