//! Takes the host snapshot. All I/O is here.

use super::{Host, ReversePath};
use evergate_host::{HostLink, RouteLookup, host_links};
use evergate_ike::policy::Policy;
use evergate_ike::protected_prefixes::{ANYBODY, ProtectedPrefixes};
use evergate_model::selector::SelectorTemplate;
use ipnet::IpNet;
use std::{collections::BTreeSet, fs, net::IpAddr, os::unix::fs::PermissionsExt, str::FromStr};

/// Number of peers and networks sampled. A problem usually affects all of them.
const SAMPLES: usize = 32;

/// Inspects the host in the calling thread's network namespace. `tun` is the tunnel device; `peers`
/// are pairs of local and remote IPv4 addresses; `members` are reached directly, even inside
/// protected networks.
pub(crate) fn snapshot(
    policy: &Policy,
    tun: &str,
    peers: &[(IpAddr, IpAddr)],
    members: &BTreeSet<IpAddr>,
) -> Host {
    let links = host_links();
    let setting = |name: &str| read::<u32>(&format!("/proc/sys/net/{name}"));
    let filter = |link: &str| setting(&format!("ipv4/conf/{link}/rp_filter")).unwrap_or(0);
    let for_all = filter("all");
    // No peer traffic arrives on lo, though it may have our addresses.
    let is_strict = |link: &&HostLink| link.name != "lo" && for_all.max(filter(&link.name)) == 1;
    let forwards = [
        setting(&format!("ipv4/conf/{tun}/forwarding")).or_else(|| setting("ipv4/ip_forward")),
        setting("ipv6/conf/all/forwarding"),
    ];
    let tracking = |what| evergate_host::conntrack::setting(what).map(u64::from);
    let mut ways = RouteLookup::open().ok();
    let mut backs = Vec::new();
    for &(local, peer) in peers.iter().take(SAMPLES) {
        let has = |link: &&HostLink| link.addresses.iter().any(|net| net.addr() == local);
        let own = links.iter().find(has);
        let from = own.map(|_| local);
        let by = ways.as_mut().and_then(|ways| match own {
            // With several reverse paths, the kernel accepts packets on any of them.
            Some(link) if ways.may_take(&link.name, from, peer) => Some(link.name.clone()),
            _ => ways.device(from, peer),
        });
        backs.push(ReversePath {
            peer,
            local,
            is_here: own.is_some(),
            by,
        });
    }
    let is_there = links.iter().any(|link| link.name == tun);
    let nets = match is_there {
        true => protected(policy, members),
        false => Vec::new(),
    };
    let ways = nets.into_iter().filter_map(|(net, address)| {
        let by = ways.as_mut()?.device(None, address)?;
        Some((net, by))
    });
    Host {
        routes: ways.collect(),
        strict: links
            .iter()
            .filter(is_strict)
            .map(|l| l.name.clone())
            .collect(),
        forwards: forwards.map(|f| f.map(|f| f != 0)),
        name_servers: name_servers(),
        reverse_paths: backs,
        tracked: tracking("count").zip(tracking("max")),
        programs: lacking_programs(policy),
        own_routes_first: false,
        links,
    }
}

/// Programs of `updown` and route hooks that cannot be run.
fn lacking_programs(policy: &Policy) -> Vec<String> {
    let children = policy.connections.iter().flat_map(|c| &c.children);
    let program = |command: &String| shlex::split(command)?.into_iter().next();
    let commands = children.filter_map(|c| c.updown.as_ref());
    let commands = commands.chain(policy.gateways.iter().filter_map(|g| g.hook.as_ref()));
    let all: BTreeSet<String> = commands.filter_map(program).collect();
    let can_run = |path: &String| {
        let meta = fs::metadata(path);
        meta.is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
    };
    let lacking = all.into_iter().take(SAMPLES).filter(|path| !can_run(path));
    lacking.collect()
}

fn read<T: FromStr>(path: &str) -> Option<T> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Returns pairs of local and remote addresses from the policy. `source` gives the source address
/// the host would use for a peer.
pub(crate) fn peers(
    policy: &Policy,
    source: impl Fn(IpAddr) -> Option<IpAddr>,
) -> BTreeSet<(IpAddr, IpAddr)> {
    let is_host = |net: &&IpNet| net.prefix_len() == net.max_prefix_len();
    let gateways: Vec<IpNet> = policy
        .gateways
        .iter()
        .flat_map(|g| g.outer.clone())
        .collect();
    let mut pairs = BTreeSet::new();
    for connection in &policy.connections {
        let named = connection.local_addrs.iter().filter(is_host);
        let local = named.chain(&gateways).find(|net| net.addr().is_ipv4());
        let mut remotes: Vec<IpAddr> = connection
            .remote_addrs
            .iter()
            .filter_map(first_host)
            .collect();
        if connection.remote_addrs.is_empty() {
            remotes.push(ANYBODY);
        }
        for peer in remotes.into_iter().filter(IpAddr::is_ipv4) {
            pairs.insert((local.map(IpNet::addr), peer));
        }
        if pairs.len() >= SAMPLES {
            break;
        }
    }
    let resolved =
        |(local, peer): (Option<IpAddr>, _)| Some((local.or_else(|| source(peer))?, peer));
    pairs.into_iter().filter_map(resolved).collect()
}

/// An address that a host of this network may have.
fn first_host(net: &IpNet) -> Option<IpAddr> {
    match net.prefix_len() {
        0 => net.addr().is_ipv4().then_some(ANYBODY),
        _ => net.hosts().next(),
    }
}

/// Some protected networks, each with an address that is not excepted.
fn protected(policy: &Policy, members: &BTreeSet<IpAddr>) -> Vec<(IpNet, IpAddr)> {
    let cover = ProtectedPrefixes::of(policy);
    let children = policy.connections.iter().flat_map(|c| &c.children);
    let nets = children.flat_map(|c| &c.remote_ts).flat_map(|t| match t {
        SelectorTemplate::Fixed(ts) => ts.networks(),
        SelectorTemplate::Dynamic { .. } => Vec::new(),
    });
    let hosts = nets.filter_map(|net| {
        let first = first_host(&net)?;
        let behind = net.hosts().skip(1).take(members.len());
        let mut all = [first].into_iter().chain(behind);
        Some((net, all.find(|host| !members.contains(host))?))
    });
    let hosts = hosts.filter(|(_, address)| cover.has((*address).into()));
    hosts.take(SAMPLES).collect()
}

/// Returns the system resolver's name servers, or the upstream servers of systemd's stub resolver.
fn name_servers() -> Vec<IpAddr> {
    let of = |path: &str| servers_in(&fs::read_to_string(path).unwrap_or_default());
    let servers = of("/etc/resolv.conf");
    let upstream = of("/run/systemd/resolve/resolv.conf");
    match servers.iter().all(IpAddr::is_loopback) && !upstream.is_empty() {
        true => upstream,
        false => servers,
    }
}

fn servers_in(text: &str) -> Vec<IpAddr> {
    let named = text
        .lines()
        .filter_map(|l| l.trim().strip_prefix("nameserver"));
    named.filter_map(|a| a.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_config::parse;
    use std::path::Path;

    #[test]
    fn name_servers_are_read() {
        let text = "# made by\nsearch example\nnameserver 10.0.0.53\nnameserver\t2001:db8::53\nnameserver fe80::1%eth0\n";
        assert_eq!(
            servers_in(text),
            [
                "10.0.0.53".parse::<IpAddr>().unwrap(),
                "2001:db8::53".parse().unwrap()
            ]
        );
    }

    #[test]
    fn peers_are_those_of_the_policy() {
        let policy = |text: &str| parse(text, Path::new(".")).unwrap().policy;
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let text = "[connections.a]\nlocal_addrs = ['192.0.2.2']\nremote_addrs = ['198.51.100.0/24', '2001:db8::1']\n[connections.b]\n";
        let source = |_| Some(ip("192.0.2.7"));
        assert_eq!(
            peers(&policy(text), source),
            [
                (ip("192.0.2.2"), ip("198.51.100.1")),
                (ip("192.0.2.7"), ANYBODY)
            ]
            .into()
        );
        let gateways = format!("{text}[gateways.g]\nouter = ['2001:db8::2/64', '192.0.2.3/24']\n");
        assert!(peers(&policy(&gateways), |_| None).contains(&(ip("192.0.2.3"), ANYBODY)));
    }

    #[test]
    fn ways_to_members_are_not_looked_at() {
        let text = "[connections.a.children.x]\nremote_ts = ['10.0.0.0/8', '10.9.0.1/32']\n";
        let policy = parse(text, Path::new(".")).unwrap().policy;
        let members = ["10.0.0.1", "10.0.0.2", "10.9.0.1"];
        let members: BTreeSet<IpAddr> = members.map(|ip| ip.parse().unwrap()).into();
        let (net, third): (IpNet, IpAddr) =
            ("10.0.0.0/8".parse().unwrap(), "10.0.0.3".parse().unwrap());
        assert_eq!(protected(&policy, &members), [(net, third)]);
    }

    #[test]
    fn programs_that_are_not_there_are_found() {
        let text = "[connections.a.children.x]\nupdown = '/no/such up'\n[connections.a.children.y]\nupdown = '/bin/sh iptables'\n";
        let policy = parse(text, Path::new(".")).unwrap().policy;
        assert_eq!(lacking_programs(&policy), ["/no/such"]);
    }

    #[test]
    fn this_host_can_be_looked_at() {
        let host = snapshot(&Policy::default(), "nothing", &[], &BTreeSet::new());
        assert!(host.links.iter().any(|link| link.name == "lo"), "{host:?}");
    }
}
