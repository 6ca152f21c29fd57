//! Validation of gateways behind a load balancer.

use evergate_ike::policy::GatewayConfig;
use ipnet::IpNet;

/// The ports at which a gateway that is not forwarded receives, by default.
const USUAL_PORTS: [u16; 2] = [500, 4500];

/// Describes why a gateway's forwarding cannot work, by itself or beside the earlier gateways.
pub(super) fn problem(gateway: &GatewayConfig, earlier: &[GatewayConfig]) -> Option<String> {
    let own = ports(gateway);
    let clashes = |other: &&GatewayConfig| {
        (gateway.forwarded.is_some() || other.forwarded.is_some())
            && ports(other).iter().any(|port| own.contains(port))
    };
    if let Some(other) = earlier.iter().find(clashes) {
        return Some(format!(
            "gateway {:?} receives at the same port, expected ports of its own for each forwarded gateway",
            other.name
        ));
    }
    gateway.forwarded?;
    let is_host = |net: &IpNet| net.prefix_len() == net.max_prefix_len();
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
        "outer has two addresses of one family, expected one: forwarded datagrams do not tell them apart"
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
    fn forwarding_that_cannot_work_is_refused() {
        let (one, ports) = ("'192.0.2.2/32'", (10_500, 14_500));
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
}
