//! Finds masqueraded pools whose connections cannot survive a takeover.

use super::Concern;
use crate::Severity;
use evergate_ike::policy::{GatewayConfig, Policy, Pool};

pub(super) fn review(policy: &Policy) -> Vec<Concern> {
    let concern = |pool: &Pool| {
        let serves = |gateway: &&GatewayConfig| pool.gateway.is_none_or(|id| id == gateway.id);
        let mut gateways = policy.gateways.iter().filter(serves);
        let why = gateways.find_map(|gateway| lacks_address(gateway, pool))?;
        let text = format!(
            "pool {:?} is masqueraded with a member's own address, so a takeover ends its connections: {why}",
            pool.name
        );
        Some(Concern::new(Severity::Warning, "pool", &pool.name, text))
    };
    let masqueraded = policy.pools.iter().filter(|pool| pool.masquerade);
    masqueraded.filter_map(concern).collect()
}

/// Why a gateway has no address for some of a pool's flows.
fn lacks_address(gateway: &GatewayConfig, pool: &Pool) -> Option<String> {
    let name = &gateway.name;
    let is_v4 = pool.first.is_ipv4();
    if gateway.forwarded.is_some() {
        return Some(format!(
            "the addresses of gateway {name:?} are a load balancer's"
        ));
    }
    if gateway.shared {
        return Some(format!(
            "the outer addresses of gateway {name:?} are shared, so flows to the internet cannot use them"
        ));
    }
    let has_inner = gateway
        .inner
        .iter()
        .any(|net| net.addr().is_ipv4() == is_v4);
    let version = if is_v4 { 4 } else { 6 };
    (!has_inner).then(|| {
        format!("gateway {name:?} has no inner IPv{version} address for the protected network")
    })
}

#[cfg(test)]
mod tests {
    use crate::review::testing::said;

    #[test]
    fn a_gateway_needs_an_address_that_moves() {
        let is_warned = |gateway: &str, part: &str| {
            let pool = "[pools.p]\naddrs = '10.9.0.0/24'\nmasquerade = true";
            let all = said(&format!(
                "{pool}\n[gateways.g]\nouter = ['192.0.2.2/32']\n{gateway}"
            ));
            all.iter()
                .any(|(table, text)| table == "pool.p" && text.contains(part))
        };
        assert!(!is_warned("inner = ['10.2.0.1/24']", "takeover"));
        assert!(is_warned("inner = ['fd02::1/64']", "no inner IPv4 address"));
        assert!(is_warned(
            "inner = ['10.2.0.1/24']\nshared = true",
            "shared"
        ));
        let forwarded = "forwarded = { ike_port = 1500, nat_port = 1501 }";
        assert!(is_warned(forwarded, "load balancer"));
    }
}
