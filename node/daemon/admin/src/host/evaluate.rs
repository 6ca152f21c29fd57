//! Derives findings from a host snapshot. No I/O.

use super::{Host, ReversePath};
use crate::subject::Subject;
use evergate_host::HostLink;
use evergate_ike::policy::Policy;
use evergate_ike::protected_prefixes::ProtectedPrefixes;
use evergate_model::selector::SelectorTemplate;
use evergate_proto::admin::{Finding, Severity};
use ipnet::IpNet;
use std::{collections::BTreeSet, net::IpAddr};

/// Checks a host against a policy. `tun` is the tunnel device.
pub(crate) fn evaluate(host: &Host, policy: &Policy, tun: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut add = |severity, subject: Subject, text| found.push(subject.finding(severity, text));
    for text in dead_links(host, policy) {
        add(Severity::Error, Subject::Link, text);
    }
    for text in misrouted(host, tun) {
        add(Severity::Error, Subject::Routing, text);
    }
    for text in filtered(host, tun) {
        add(Severity::Error, Subject::Filter, text);
    }
    for text in not_forwarded(host, policy) {
        add(Severity::Warning, Subject::Forwarding, text);
    }
    for text in circular_names(host, policy) {
        add(Severity::Warning, Subject::Names, text);
    }
    for program in &host.programs {
        let text = format!("hook program {program} is missing or not executable");
        add(Severity::Error, Subject::Program, text);
    }
    if let Some((count, most)) = host.tracked
        && most > 0
        && count >= most - most / 20
    {
        let text = format!(
            "the host's conntrack table holds {count} of at most {most} connections \
             (net.netfilter.nf_conntrack_max): when it is full, new connections are dropped, \
             including those of peers"
        );
        add(Severity::Error, Subject::Firewall, text);
    }
    found
}

/// Reports links without carrier that have, or would have, one of our addresses.
fn dead_links(host: &Host, policy: &Policy) -> Vec<String> {
    let of_gateways = policy
        .gateways
        .iter()
        .flat_map(|g| g.outer.iter().chain(&g.inner));
    let named = policy.connections.iter().flat_map(|c| &c.local_addrs);
    let named = named.filter(|net| net.prefix_len() == net.max_prefix_len());
    let mut dead = BTreeSet::new();
    for address in of_gateways.chain(named).map(IpNet::addr) {
        if let Some(link) = link_of(host, address).filter(|link| !link.has_carrier) {
            dead.insert(format!(
                "{} has no link, so {address} is unreachable through it: check the cable and the switch port",
                link.name
            ));
        }
    }
    dead.into_iter().collect()
}

/// Returns the link that has an address, or else the one with the longest prefix containing it.
fn link_of(host: &Host, address: IpAddr) -> Option<&HostLink> {
    let has = |link: &&HostLink| link.addresses.iter().any(|net| net.addr() == address);
    let near = |link: &&HostLink| {
        let around = link.addresses.iter().filter(|net| net.contains(&address));
        around.map(IpNet::prefix_len).max()
    };
    let links = || host.links.iter();
    let nearest = || links().filter(|l| near(l).is_some()).max_by_key(near);
    links().find(has).or_else(nearest)
}

/// Reports protected networks that are not routed to the tunnel device.
fn misrouted(host: &Host, tun: &str) -> Vec<String> {
    let others = host.routes.iter().filter(|(_, by)| by != tun && by != "lo");
    let others = others.filter(|_| !host.own_routes_first);
    let say = |(net, by): &(IpNet, String)| {
        format!(
            "packets for {net} are routed via {by} instead of {tun}: another routing rule takes precedence over ours (ip rule)"
        )
    };
    others.map(say).collect()
}

/// Reports peers whose packets the kernel's reverse path filter drops. A member that starts loosens
/// the filters that its own routes would trip.
fn filtered(host: &Host, tun: &str) -> Vec<String> {
    let mut found: BTreeSet<String> = BTreeSet::new();
    for ReversePath {
        peer,
        local,
        is_here,
        by,
    } in &host.reverse_paths
    {
        let Some(link) = link_of(host, *local).filter(|l| host.strict.contains(&l.name)) else {
            continue;
        };
        let Some(by) = by.as_deref().filter(|by| *by != link.name && *by != "lo") else {
            continue;
        };
        // Packets for a host address, as found on lo and dummy devices, may arrive on any link.
        let is_single =
            |net: &IpNet| net.addr() == *local && net.prefix_len() == net.max_prefix_len();
        let is_by_itself = link.addresses.iter().any(is_single);
        // If the address is not assigned here yet, its rules may be missing too.
        if (*is_here && !is_by_itself) || by == tun {
            found.insert(format!(
                "traffic for {local} on {0} from peers such as {peer} is dropped: the return route is via {by}, and rp_filter of {0} is 1 (strict); set net.ipv4.conf.{0}.rp_filter to 2",
                link.name
            ));
        }
    }
    found.into_iter().take(4).collect()
}

/// Reports local networks that the host does not forward to.
fn not_forwarded(host: &Host, policy: &Policy) -> Vec<String> {
    let gateways = policy
        .gateways
        .iter()
        .flat_map(|g| g.outer.iter().chain(&g.inner));
    let links = host.links.iter().flat_map(|l| &l.addresses);
    let own: BTreeSet<IpAddr> = gateways.chain(links).map(IpNet::addr).collect();
    let children = policy.connections.iter().flat_map(|c| &c.children);
    let real = children.filter(|c| !c.is_pass());
    let nets = real.flat_map(|c| &c.local_ts).flat_map(|t| match t {
        SelectorTemplate::Fixed(ts) => ts.networks(),
        SelectorTemplate::Dynamic { .. } => Vec::new(),
    });
    let is_own =
        |net: &IpNet| net.prefix_len() == net.max_prefix_len() && own.contains(&net.addr());
    let behind: Vec<IpNet> = nets.filter(|net| !is_own(net)).collect();
    let settings = ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"];
    let families = host.forwards.into_iter().zip(settings).zip([true, false]);
    let off = families.filter(|((forwards, _), _)| *forwards == Some(false));
    off.filter_map(|((_, setting), v4)| {
        let net = behind.iter().find(|net| net.addr().is_ipv4() == v4)?;
        Some(format!(
            "{setting} is 0: packets between tunnels and {net} are not forwarded"
        ))
    })
    .collect()
}

/// Reports names that must resolve before a tunnel is up, but may only resolve through it.
fn circular_names(host: &Host, policy: &Policy) -> Vec<String> {
    let named = policy
        .connections
        .iter()
        .find(|c| !c.remote_names.is_empty());
    let mut lists = policy
        .authorities
        .iter()
        .flat_map(|a| a.crl_uris.iter().chain(&a.ocsp_uris));
    let is_named = |uri: &&String| {
        let host = uri
            .strip_prefix("http://")
            .and_then(|rest| rest.split(['/', ':']).next());
        host.is_some_and(|host| host.parse::<IpAddr>().is_err() && !host.starts_with('['))
    };
    let what = match (named, lists.find(is_named)) {
        _ if host.own_routes_first => return Vec::new(),
        (Some(connection), _) => format!("remote_addrs of connection {:?}", connection.name),
        (None, Some(uri)) => uri.clone(),
        (None, None) => return Vec::new(),
    };
    let cover = ProtectedPrefixes::of(policy);
    // The member's own DNS queries use the host's routes. Those reach on-link servers, and all
    // others if everything is tunnelled, but maybe not servers behind a peer.
    let is_near = |server: &IpAddr| {
        let mut links = host.links.iter().flat_map(|l| &l.addresses);
        links.any(|net| net.contains(server))
    };
    let is_all_tunnelled = |server: &IpAddr| IpNet::new(*server, 0).is_ok_and(|all| cover.has(all));
    let is_behind = |server: &IpAddr| {
        let is_protected = !server.is_loopback() && cover.has((*server).into());
        is_protected && !is_near(server) && !is_all_tunnelled(server)
    };
    let is_local =
        !host.name_servers.is_empty() && host.name_servers.iter().all(IpAddr::is_loopback);
    if is_local && is_all_tunnelled(&evergate_ike::protected_prefixes::ANYBODY) {
        return vec![format!(
            "the name server is on this host, and a tunnel takes all that it forwards: {what} cannot be resolved before the tunnel is up; use an address, add the name to /etc/hosts, or make an exception for its servers with mode = \"pass\""
        )];
    }
    let servers: Vec<String> = host.name_servers.iter().map(ToString::to_string).collect();
    match !servers.is_empty() && host.name_servers.iter().all(is_behind) {
        true => vec![format!(
            "the name servers ({}) are behind a tunnel: unless they are also reachable without it, {what} cannot be resolved before the tunnel is up; use an address, or add the name to /etc/hosts",
            servers.join(", ")
        )],
        false => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_config::parse;
    use std::path::Path;

    const TEXT: &str = "[gateways.g]\nouter = ['192.0.2.2/24']\ninner = ['10.10.2.1/24']\n\
                        [connections.a]\nremote_addrs = ['peer.test']\n[connections.a.children.x]\nlocal_ts = ['10.10.2.0/24']\nremote_ts = ['10.10.0.0/16']\n\
                        [secrets.s]\nsecret = 'k'\n";

    fn link(name: &str, address: &str) -> HostLink {
        HostLink {
            name: name.to_owned(),
            has_carrier: true,
            addresses: vec![address.parse().unwrap()],
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// A healthy host that owns the gateway.
    fn well() -> Host {
        Host {
            links: vec![link("out", "192.0.2.2/24"), link("in", "10.10.2.1/24")],
            strict: vec!["out".into()],
            forwards: [Some(true), Some(false)],
            name_servers: vec![ip("10.10.2.53")],
            reverse_paths: vec![ReversePath {
                peer: ip("198.51.100.1"),
                local: ip("192.0.2.2"),
                is_here: true,
                by: Some("out".into()),
            }],
            routes: vec![("10.10.0.0/16".parse().unwrap(), "evergate0".into())],
            tracked: Some((1000, 65_536)),
            programs: vec![],
            own_routes_first: false,
        }
    }

    fn found(change: impl FnOnce(&mut Host)) -> Vec<(String, String)> {
        let policy = parse(TEXT, Path::new(".")).unwrap().policy;
        let mut host = well();
        change(&mut host);
        let all = evaluate(&host, &policy, "evergate0").into_iter();
        all.map(|f| (f.subject, f.text)).collect()
    }

    #[track_caller]
    fn only(change: impl FnOnce(&mut Host), subject: &str, part: &str) {
        let all = found(change);
        assert!(
            all.len() == 1 && all[0].0 == subject && all[0].1.contains(part),
            "{all:?}"
        );
    }

    #[test]
    fn each_thing_that_is_wrong_with_a_host_is_said_by_itself() {
        assert_eq!(found(|_| {}), []);
        only(
            |h| h.links[0].has_carrier = false,
            "link",
            "192.0.2.2 is unreachable through it",
        );
        // This link would not get the address of a gateway that is currently served elsewhere.
        let bridge = HostLink {
            has_carrier: false,
            ..link("br0", "192.0.0.1/16")
        };
        let elsewhere = |h: &mut Host| {
            h.links[0].addresses = vec!["192.0.2.11/24".parse().unwrap()];
            h.links.insert(0, bridge);
        };
        assert_eq!(found(elsewhere), []);
        only(
            |h| h.routes[0].1 = "out".into(),
            "routing",
            "10.10.0.0/16 are routed via out",
        );
        // A connection that is only in a file has no routes yet.
        let only_in_a_file = |h: &mut Host| {
            h.routes[0].1 = "out".into();
            h.ignore_routes();
        };
        assert_eq!(found(only_in_a_file), []);
        // Giving the host's own routes precedence is deliberate.
        assert_eq!(
            found(|h| (h.routes[0].1 = "out".into(), h.heed_priority(40_000)).1),
            []
        );
        only(
            |h| h.forwards[0] = Some(false),
            "forwarding",
            "10.10.2.0/24 are not forwarded",
        );
        only(
            |h| h.programs.push("/no".into()),
            "updown",
            "hook program /no is missing",
        );
        only(
            |h| h.tracked = Some((65_000, 65_536)),
            "firewall",
            "65000 of at most 65536 connections",
        );
        only(
            |h| h.name_servers = vec![ip("10.10.7.53")],
            "names",
            "remote_addrs of connection \"a\" cannot be resolved",
        );
        assert_eq!(found(|h| h.name_servers.push(ip("10.10.7.53"))), []);
        let full = parse(&TEXT.replace("10.10.0.0/16", "0.0.0.0/0"), Path::new("."));
        let forwarding = Host {
            name_servers: vec![ip("127.0.0.1")],
            ..well()
        };
        assert_eq!(circular_names(&forwarding, &full.unwrap().policy).len(), 1);
    }

    #[test]
    fn name_servers_that_are_reached_without_a_tunnel_are_fine() {
        let names = |text: &str, server: &str| {
            let policy = parse(text, Path::new(".")).unwrap().policy;
            let mut host = well();
            host.links.push(link("more", "10.10.8.1/24"));
            host.name_servers = vec![ip(server)];
            circular_names(&host, &policy).len()
        };
        assert_eq!(names(TEXT, "10.10.7.53"), 1);
        assert_eq!(names(TEXT, "10.10.8.53"), 0, "it is on a link");
        let all = TEXT.replace("10.10.0.0/16", "0.0.0.0/0");
        assert_eq!(names(&all, "203.0.113.53"), 0, "it is anywhere");
    }

    #[test]
    fn peers_whose_packets_are_dropped_are_found_before_they_come() {
        let by = |by: &'static str| move |h: &mut Host| h.reverse_paths[0].by = Some(by.into());
        only(
            by("evergate0"),
            "rp_filter",
            "the return route is via evergate0",
        );
        only(by("other"), "rp_filter", "conf.out.rp_filter to 2");
        assert_eq!(found(|h| (by("other")(h), h.strict.clear()).1), []);
        let alone = |h: &mut Host| h.links[0].addresses = vec!["192.0.2.2/32".parse().unwrap()];
        assert_eq!(found(|h| (by("other")(h), alone(h)).1), []);
        only(by("evergate0"), "rp_filter", "is via evergate0");
        // A member that does not serve the gateway yet.
        let waits = |h: &mut Host| {
            h.links[0].addresses = vec!["192.0.2.11/24".parse().unwrap()];
            h.reverse_paths[0].is_here = false;
        };
        assert_eq!(found(|h| (by("other")(h), waits(h)).1), []);
        only(
            |h| (by("evergate0")(h), waits(h)).1,
            "rp_filter",
            "evergate0",
        );
    }
}
