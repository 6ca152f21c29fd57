//! `[gateways.NAME]`: virtual gateways.

use crate::{
    exporter::Exporter,
    schema::{Named, items, table, unplaced},
    tables::dataplane::PlaneKind,
    validator::Validator,
};
use evergate_ike::policy::{DEFAULT_GATEWAY, ForwardedPorts, GatewayConfig};
use evergate_model::GatewayId;
use ipnet::IpNet;
use std::net::IpAddr;
use toml::Spanned;

/// The ports at which a gateway that is not forwarded receives, by default.
const USUAL_PORTS: [u16; 2] = [500, 4500];

table! {
    /// `[gateways.NAME]`: a virtual gateway.
    pub(crate) struct GatewayTable {
        /// Addresses that peers connect to, with their on-link prefix lengths. When we initiate, a
        /// connection belongs to the gateway that has one of its `local_addrs`, or else to the
        /// first.
        #[range(items(1..=usize::MAX))]
        outer: Spanned<Vec<IpNet>>,
        /// Addresses that the protected network routes to.
        inner: Vec<IpNet>,
        /// Whether all members [hold the outer addresses](../operate/scaling-out.md) at once,
        /// behind ECMP routers or a load balancer. Several shared gateways may then have the same
        /// `outer`, each a /32 or /128. Needs the data plane `userspace` on all members.
        shared: bool,
        /// Set if a [load balancer](containers.md#behind-a-load-balancer) has the outer
        /// addresses, and delivers their UDP ports 500 and 4500 to other ports of the active
        /// member. `outer` is then one /32, one /128 or both.
        forwarded: Option<ForwardedTable>,
        /// A [route hook](route-hooks.md#a-route-hook), which the serving member runs with
        /// `announce`, `check` or `withdraw` as the last argument: an absolute path, and arguments.
        /// There is no shell.
        hook: Option<Spanned<String>>,
    }
}

table! {
    /// `[gateways.NAME.forwarded]`: the ports to which a load balancer delivers.
    pub(crate) struct ForwardedTable {
        /// The port that receives what peers send to port 500. Each gateway needs its own, unless
        /// the gateways share their outer addresses.
        ike_port: u16,
        /// The port that receives what peers send to port 4500. Each gateway needs its own, unless
        /// the gateways share their outer addresses.
        nat_port: u16,
    }
}

impl Validator<'_> {
    /// Validates virtual gateways. IDs derive from names, so reordering the document does not
    /// change them.
    pub(crate) fn gateways(&mut self, tables: Named<Spanned<GatewayTable>>) -> Vec<GatewayConfig> {
        let mut done: Vec<GatewayConfig> = Vec::new();
        for (name, table) in tables.0 {
            self.name(&name, "gateway");
            let span = table.span();
            let table = table.into_inner();
            let gateway = GatewayConfig {
                id: id_of(name.get_ref()),
                name: name.into_inner(),
                outer: table.outer.into_inner(),
                inner: table.inner,
                forwarded: table.forwarded.map(|ports| ForwardedPorts {
                    ike_port: ports.ike_port,
                    nat_port: ports.nat_port,
                }),
                hook: table.hook.map(|command| self.program("hook", command)),
                shared: table.shared,
            };
            let plane = self.plane.as_ref().map(|plane| plane.kind);
            let problems = [
                forwarding_problem(&gateway, &done),
                sharing_problem(&gateway, &done, plane).or_else(|| duplicate(&gateway, &done)),
            ];
            for what in problems.into_iter().flatten() {
                self.error(span.clone(), what);
            }
            if let Some(other) = done.iter().find(|other| other.id == gateway.id) {
                let what = format!(
                    "the name hashes to the same gateway ID as {:?}, expected another name for one of them",
                    other.name
                );
                self.error(span, what);
            }
            done.push(gateway);
        }
        done.sort_by(|a, b| a.name.cmp(&b.name));
        done
    }

    /// The gateway that another table names. `#ID` is how one that no longer exists is written.
    pub(crate) fn gateway_id(&self, name: &str) -> GatewayId {
        let id = name.strip_prefix('#').and_then(|id| id.parse().ok());
        let id = id.filter(|_| !self.has_table("gateway", name));
        id.map_or_else(|| id_of(name), GatewayId)
    }
}

fn addresses(gateway: &GatewayConfig) -> impl Iterator<Item = IpAddr> + '_ {
    gateway.outer.iter().chain(&gateway.inner).map(IpNet::addr)
}

fn is_host(net: &IpNet) -> bool {
    net.prefix_len() == net.max_prefix_len()
}

/// Describes an address that occurs twice, other than as an outer address of siblings.
fn duplicate(gateway: &GatewayConfig, earlier: &[GatewayConfig]) -> Option<String> {
    let mut all: Vec<_> = addresses(gateway).collect();
    all.sort_unstable();
    let twice = all.windows(2).any(|pair| pair[0] == pair[1]);
    let has_one = |other: &GatewayConfig| match gateway.is_sibling_of(other) {
        true => other.inner.iter().any(|net| all.contains(&net.addr())),
        false => addresses(other).any(|a| all.contains(&a)),
    };
    let what = "an address is listed twice or belongs to another gateway, expected each address \
                once, or shared = true in all gateways with the same outer";
    (twice || earlier.iter().any(has_one)).then(|| what.to_owned())
}

/// Describes why a gateway cannot be shared, by itself or beside the earlier gateways.
fn sharing_problem(
    gateway: &GatewayConfig,
    earlier: &[GatewayConfig],
    plane: Option<PlaneKind>,
) -> Option<String> {
    if !gateway.shared {
        return None;
    }
    let own = if plane == Some(PlaneKind::Xfrm) {
        Some(
            "shared is set, but the data plane is of kind xfrm, expected userspace: the kernel's \
             data plane cannot relay ESP or protected packets to the member that serves their SA",
        )
    } else if !gateway.outer.iter().all(is_host) {
        Some("outer has a network, expected /32 or /128: a shared address is on no link")
    } else if gateway.hook.is_some() && gateway.inner.is_empty() {
        Some(
            "hook is set, but the gateway is shared and has no inner address, expected no hook: \
             a shared address does not move",
        )
    } else {
        None
    };
    let includes =
        |a: &GatewayConfig, b: &GatewayConfig| b.outer.iter().all(|n| a.outer.contains(n));
    let differs = |other: &GatewayConfig| {
        let key = if !includes(gateway, other) || !includes(other, gateway) {
            "outer"
        } else if gateway.forwarded != other.forwarded {
            "forwarded"
        } else {
            return None;
        };
        Some(format!(
            "gateway {:?} shares an outer address, but differs in {key}, expected the same {key} in both",
            other.name
        ))
    };
    let mut siblings = earlier.iter().filter(|other| gateway.is_sibling_of(other));
    own.map(str::to_owned)
        .or_else(|| siblings.find_map(differs))
}

/// A gateway's ID (FNV-1a of its name). Only `default` has the ID 0 of a standalone member's
/// gateway, and so keeps the SAs when that member founds a cluster.
fn id_of(name: &str) -> GatewayId {
    if name == DEFAULT_GATEWAY {
        return GatewayId::default();
    }
    let hash = name.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    GatewayId(hash.max(1))
}

/// Describes why a gateway's forwarding cannot work, by itself or beside the earlier gateways.
fn forwarding_problem(gateway: &GatewayConfig, earlier: &[GatewayConfig]) -> Option<String> {
    let own = ports(gateway);
    let clashes = |other: &&GatewayConfig| {
        (gateway.forwarded.is_some() || other.forwarded.is_some())
            && !gateway.is_sibling_of(other)
            && ports(other).iter().any(|port| own.contains(port))
    };
    if let Some(other) = earlier.iter().find(clashes) {
        return Some(format!(
            "gateway {:?} receives at the same port, expected ports of its own for each forwarded gateway",
            other.name
        ));
    }
    gateway.forwarded?;
    let of_ipv4 = gateway
        .outer
        .iter()
        .filter(|net| net.addr().is_ipv4())
        .count();
    let what = if own.contains(&0) || own[0] == own[1] {
        "forwarded has port 0 or the same port twice, expected two ports"
    } else if !gateway.outer.iter().all(is_host) {
        "outer has a network, expected /32 or /128: a forwarded gateway is on no link"
    } else if of_ipv4 > 1 || gateway.outer.len() - of_ipv4 > 1 {
        "outer has two addresses of one family, expected one: forwarded datagrams do not show \
         which address they were sent to"
    } else {
        return None;
    };
    Some(what.to_owned())
}

fn ports(gateway: &GatewayConfig) -> [u16; 2] {
    gateway
        .forwarded
        .map_or(USUAL_PORTS, |f| [f.ike_port, f.nat_port])
}

impl Exporter<'_> {
    pub(crate) fn gateway(gateway: &GatewayConfig) -> GatewayTable {
        let GatewayConfig {
            id: _,
            name: _,
            outer,
            inner,
            forwarded,
            hook,
            shared,
        } = gateway.clone();
        let forwarded = forwarded
            .map(|ForwardedPorts { ike_port, nat_port }| ForwardedTable { ike_port, nat_port });
        GatewayTable {
            outer: unplaced(outer),
            inner,
            forwarded,
            hook: hook.map(unplaced),
            shared,
        }
    }

    /// The name by which another table refers to a gateway.
    pub(crate) fn gateway_name(&self, id: GatewayId) -> String {
        let gateway = self.policy.gateway(id);
        gateway.map_or_else(|| format!("#{}", id.0), |gateway| gateway.name.clone())
    }
}

#[cfg(test)]
mod tests {
    use crate::parse;
    use std::path::Path;

    fn gateway(name: &str, outer: &str, (ike, nat): (u16, u16)) -> String {
        format!(
            "[gateways.{name}]\nouter = [{outer}]\nforwarded = {{ ike_port = {ike}, nat_port = {nat} }}\n"
        )
    }

    #[test]
    fn a_hook_needs_an_absolute_path() {
        let with = |hook: &str| {
            let text = format!("[gateways.a]\nouter = ['192.0.2.2/32']\nhook = '{hook}'\n");
            parse(&text, Path::new("."))
        };
        let policy = with("/bin/a b").unwrap().policy;
        assert_eq!(policy.gateways[0].hook.as_deref(), Some("/bin/a b"));
        let problems = with("a b").unwrap_err();
        assert!(problems[0].to_string().contains("hook names no program"));
    }

    #[test]
    fn forwarding_that_cannot_work_is_refused() {
        let one = "'192.0.2.2/32'";
        let ports = (10_500, 14_500);
        let good = gateway("a", "'192.0.2.9/32', '2001:db8::9/128'", ports);
        let policy = parse(&good, Path::new(".")).unwrap().policy;
        assert!(policy.is_forwarded(policy.gateways[0].id));
        let direct = "[gateways.b]\nouter = ['192.0.2.3/24']\n";
        for (text, expected) in [
            (gateway("a", one, (0, 1)), "has port 0"),
            (gateway("a", one, (7, 7)), "the same port twice"),
            (gateway("a", "'192.0.2.2/24'", ports), "has a network"),
            (gateway("a", "'::2/128', '::3/128'", ports), "of one family"),
            (good + &gateway("b", one, (14_500, 1)), "\"a\" receives at"),
            (gateway("a", one, (500, 1)) + direct, "\"a\" receives at"),
        ] {
            let problems = parse(&text, Path::new(".")).unwrap_err();
            assert!(problems[0].to_string().contains(expected), "{problems:?}");
        }
    }

    #[test]
    fn only_equal_shared_gateways_have_the_same_outer_addresses() {
        let table = |name: &str, outer: &str, rest: &str| {
            format!("[gateways.{name}]\nouter = [{outer}]\n{rest}\n")
        };
        let shared =
            |name, outer, rest: &str| table(name, outer, &format!("shared = true\n{rest}"));
        let one = "'192.0.2.2/32'";
        let both = "'192.0.2.2/32', '2001:db8::2/128'";
        let ports = "forwarded = { ike_port = 10500, nat_port = 14500 }";
        let inner = "inner = ['10.0.0.1/24']";
        for rest in ["", ports] {
            let text = shared("a", both, rest) + &shared("b", both, rest);
            let policy = parse(&text, Path::new(".")).unwrap().policy;
            assert!(policy.are_siblings(policy.gateways[0].id, policy.gateways[1].id));
        }
        let a = |rest| shared("a", one, rest);
        for (text, expected) in [
            (a("") + &table("b", one, ""), "another gateway"),
            (a(inner) + &shared("b", one, inner), "another gateway"),
            (a("") + &shared("b", both, ""), "differs in outer"),
            (a("") + &shared("b", one, ports), "differs in forwarded"),
            (a(ports) + &shared("b", "'::2/128'", ports), "the same port"),
            (shared("a", "'192.0.2.2/24'", ""), "has a network"),
            (a("hook = '/bin/a'"), "does not move"),
            (a("[dataplane]\nkind = 'xfrm'"), "cannot relay"),
        ] {
            let problems = parse(&text, Path::new(".")).unwrap_err();
            assert!(problems[0].to_string().contains(expected), "{problems:?}");
        }
    }
}
