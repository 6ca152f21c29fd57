//! Reports this host's addresses to the cluster, so that no other member assigns one of them to a
//! peer. Also reports this member's ports, so that no member lets a peer reach them.

use crate::gateways::Gateways;
use evergate_ike::policy::Policy;
use evergate_state::{Command, MAX_MEMBER_ADDRESSES, MemberPorts, Owner, Topic};
use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};
use tokio::time::sleep;

/// Least time between two comparisons, and so between two reports.
const INTERVAL: Duration = Duration::from_secs(1);

/// Reports the addresses whenever they differ from those in the replicated state.
pub(crate) async fn report(gateways: Arc<Gateways>, me: Owner, ports: MemberPorts) {
    let parts = &gateways.parts;
    let mut applied = parts.process.follow(Topic::Cluster);
    let mut changes = gateways.changes();
    loop {
        let addresses = reportable(&parts.policy.load(), &parts.local.addresses.load());
        let is_news = parts.log.read(|state| {
            let member = state.member(&me.member).filter(|_| state.is_current(&me));
            member.is_some_and(|member| member.addresses != addresses || member.ports != ports)
        });
        if is_news {
            let command = Command::ReportAddresses {
                member: me.member.clone(),
                incarnation: me.incarnation,
                addresses,
                ports: ports.clone(),
            };
            // If the proposal fails, the next round finds the same difference and retries.
            let _ = parts.log.propose(command).await;
        }
        sleep(INTERVAL).await;
        if !is_news {
            tokio::select! {
                Ok(()) = applied.changed() => {}
                _ = changes.changed() => {}
            }
        }
    }
}

/// The addresses that are the host's own. If there are too many, those within pools come first.
fn reportable(policy: &Policy, all: &[IpAddr]) -> BTreeSet<IpAddr> {
    let floating: BTreeSet<IpAddr> = policy.gateway_addresses().collect();
    let mut own = all.to_vec();
    own.retain(|address| !floating.contains(address));
    own.sort_by_cached_key(|address| (policy.pool_of(*address).is_none(), *address));
    own.into_iter().take(MAX_MEMBER_ADDRESSES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn of_too_many_addresses_those_in_pools_are_reported_and_never_a_gateways() {
        let text = "[gateways.g]\nouter = ['10.0.0.1/8']\n[pools.p]\naddrs = '10.9.0.0/24'";
        let policy = evergate_config::parse(text, Path::new(".")).unwrap().policy;
        let services = (0..=255).flat_map(|n| [[10, 0, 0, n], [10, 0, 1, n]]);
        let all: Vec<IpAddr> = services.chain([[10, 9, 0, 7]]).map(Into::into).collect();
        let reported = reportable(&policy, &all);
        assert_eq!(reported.len(), MAX_MEMBER_ADDRESSES);
        assert!(reported.contains(&IpAddr::from([10, 9, 0, 7])));
        assert!(!reported.contains(&IpAddr::from([10, 0, 0, 1])));
    }
}
