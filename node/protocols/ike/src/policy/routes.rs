//! The networks that a client is told to send into its tunnel. Routes grant nothing: the data
//! plane enforces the access rules.

use super::{Connection, Policy, Principal, Source};
use evergate_model::selector::{SelectorTemplate, TrafficSelector};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

evergate_catalog::limits! {
    /// Routes that access rules give a client. Further ones are merged into covering prefixes,
    /// since each is a traffic selector, and some clients open a Child SA for each.
    const MAX_RULE_ROUTES: usize = 32;
}

/// For each family, an address that no host has (RFC 7600 §4.8, RFC 6666).
const UNUSED: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)),
    IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0)),
];

impl Connection {
    /// Whether access rules decide the routes of the connection's clients.
    pub fn has_routes_by_rules(&self) -> bool {
        self.access_rules && !self.route_all
    }
}

impl Policy {
    /// The routes of a user with these groups, in order: the parts of the connection's `local_ts`
    /// that the user's rules name, and the DNS servers. `None` if rules do not decide the routes.
    /// Exceptions and expiry take no route away, and a local user also has the routes of a namesake
    /// at any provider; see [`Principal::of`].
    ///
    /// A family without any route gets one for a single address, since clients fail or retry for
    /// ever without a Child SA.
    pub fn routes(
        &self,
        connection: &Connection,
        principal: &Principal,
        groups: &[String],
    ) -> Option<Vec<IpNet>> {
        if !connection.has_routes_by_rules() {
            return None;
        }
        let templates = connection.children.iter().flat_map(|child| &child.local_ts);
        let local: Vec<IpNet> = templates
            .flat_map(SelectorTemplate::fixed_networks)
            .collect();
        let local = IpNet::aggregate(&local);
        let providers = self.access.providers.iter();
        let providers = providers.filter(|_| principal.source == Source::Local);
        let at_providers = providers.map(|provider| Principal {
            source: Source::Provider(provider.name.clone()),
            name: principal.name.clone(),
        });
        let principals = Vec::from_iter(at_providers.chain([principal.clone()]));
        let rules = principals
            .iter()
            .flat_map(|one| self.access.rules_for(one, groups));
        let named = rules.flat_map(|rule| rule.to.iter().chain(&rule.from));
        let mut wanted: Vec<IpNet> = named.flat_map(TrafficSelector::networks).collect();
        for pool in connection.pools.iter().filter_map(|name| self.pool(name)) {
            let encrypted = pool.encrypted_dns.iter().flat_map(|dns| &dns.addresses);
            wanted.extend(pool.dns.iter().chain(encrypted).copied().map(IpNet::from));
        }
        let mut routes = common_networks(&wanted, &local);
        for unused in UNUSED {
            let of_family = |net: &&IpNet| net.addr().is_ipv4() == unused.is_ipv4();
            if routes.iter().any(|net| of_family(&net)) {
                continue;
            }
            let first = local.iter().find(of_family).map(IpNet::network);
            let is_local = local.iter().any(|net| net.contains(&unused));
            routes.extend(is_local.then_some(unused).or(first).map(IpNet::from));
        }
        Some(merged(&IpNet::aggregate(&routes), &local))
    }
}

/// The addresses that are in both lists, in the order of the first.
pub fn common_networks(these: &[IpNet], those: &[IpNet]) -> Vec<IpNet> {
    let pairs = these.iter().flat_map(|a| those.iter().map(move |b| (a, b)));
    let common = pairs.filter_map(|(a, b)| match b.contains(a) {
        true => Some(*a),
        false => a.contains(b).then_some(*b),
    });
    common.collect()
}

/// Replaces the closest neighbours among ordered routes by covering prefixes within `local`, until
/// [`MAX_RULE_ROUTES`] are left, or one for each local network.
fn merged(routes: &[IpNet], local: &[IpNet]) -> Vec<IpNet> {
    // The share of an address that is not fixed, so that neither family gives way first.
    let distance = |a: &IpNet, b: &IpNet| {
        let net = covering(a, b).filter(|net| local.iter().any(|own| own.contains(net)))?;
        Some((net.max_prefix_len() - net.prefix_len()) * (128 / net.max_prefix_len()))
    };
    let pairs = routes.iter().zip(routes.iter().skip(1));
    let mut distances: Vec<u8> = pairs.filter_map(|(a, b)| distance(a, b)).collect();
    distances.sort_unstable();
    distances.truncate(routes.len().saturating_sub(MAX_RULE_ROUTES));
    let Some(&widest) = distances.last() else {
        return routes.to_vec();
    };
    let groups = routes.chunk_by(|a, b| distance(a, b).is_some_and(|d| d <= widest));
    groups
        .filter_map(|group| covering(group.first()?, group.last()?))
        .collect()
}

/// The longest prefix that has both networks; `None` if their families differ.
fn covering(one: &IpNet, other: &IpNet) -> Option<IpNet> {
    std::iter::successors(Some(*one), IpNet::supernet).find(|net| net.contains(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        policy::{AccessRule, Audience, Pool},
        samples,
    };

    /// The routes of a member of these groups, where a rule gives `to` to the group `staff`.
    fn routes(local: &str, to: &str, dns: &[&str], group: &str) -> Vec<String> {
        let mut connection = samples::connection();
        let mut child = samples::child_config();
        child.local_ts = local.split(' ').map(|ts| ts.parse().unwrap()).collect();
        (connection.children, connection.pools) = (vec![child], vec!["p".into()]);
        let mut pool = Pool::new("p", UNUSED[0], UNUSED[0]);
        pool.dns = dns.iter().map(|address| address.parse().unwrap()).collect();
        let mut policy = Policy {
            pools: vec![pool],
            ..Policy::default()
        };
        let network = |text: &str| TrafficSelector::network(text.parse().unwrap());
        let rule = AccessRule {
            name: "r".into(),
            audience: Audience {
                groups: vec!["staff".into()],
                ..Audience::default()
            },
            to: to.split(' ').map(network).collect(),
            ..AccessRule::default()
        };
        policy.access.rules = vec![rule].into();
        let carol = Principal::new(Source::Local, "carol");
        let groups = [group.to_owned()];
        assert_eq!(policy.routes(&connection, &carol, &groups), None);
        connection.access_rules = true;
        let routes = policy.routes(&connection, &carol, &groups).unwrap();
        routes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn routes_are_the_local_parts_of_rules_and_the_dns_servers() {
        let to = "10.1.1.0/24 10.1.0.0/24 172.16.0.0/12 192.168.0.0/16";
        let of = |group| {
            routes(
                "10.0.0.0/8 172.16.5.0/24",
                to,
                &["10.9.0.53", "9.9.9.9"],
                group,
            )
        };
        assert_eq!(
            of("staff"),
            ["10.1.0.0/23", "10.9.0.53/32", "172.16.5.0/24"]
        );
        assert_eq!(of("guests"), ["10.9.0.53/32"]);
        assert_eq!(
            routes("0.0.0.0/0", "0.0.0.0/0", &[], "staff"),
            ["0.0.0.0/0"]
        );
    }

    #[test]
    fn a_family_without_a_route_gets_one_address() {
        let of = |local| routes(local, "10.1.0.0/16", &[], "guests");
        assert_eq!(of("10.0.0.0/8 fd00::/64"), ["10.0.0.0/32", "fd00::/128"]);
        assert_eq!(of("0.0.0.0/0 ::/0"), ["192.0.0.8/32", "100::/128"]);
    }

    #[test]
    fn the_closest_of_many_routes_are_merged() {
        let hosts = (0..31).map(|n| format!("10.{n}.0.1/32 10.{n}.0.9/32"));
        let to = Vec::from_iter(hosts).join(" ");
        let all = routes("10.0.0.0/8", &to, &["10.200.0.53"], "staff");
        let mut expected = Vec::from_iter((0..31).map(|n| format!("10.{n}.0.0/28")));
        expected.push("10.200.0.53/32".into());
        assert_eq!(all, expected);
        // No prefix reaches beyond `local_ts`.
        assert_eq!(routes(&to, &to, &[], "staff").len(), 62);
    }
}
