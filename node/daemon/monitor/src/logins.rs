//! Finds the connections at which nobody can log in.

use crate::connections::TUNNEL_ALERTS;
use evergate_ike::policy::{Connection, EapServer, Policy};
use evergate_member::running::RunningMember;
use std::collections::BTreeMap;

/// Describes the outages, by connection. A site that cannot log in has an outage of its tunnel.
pub(crate) fn outages(node: &RunningMember, policy: &Policy) -> BTreeMap<String, String> {
    let services = node.gateways.all();
    let is_watched = |c: &Connection| {
        let gateway = policy.gateway_of(c);
        !(c.disabled || c.always_up || (c.can_call_peer() && !c.is_remote_access()))
            && (services.iter()).any(|service| policy.are_siblings(gateway, service.gateway))
    };
    let logins = &node.gateways.parts.events.failures.logins;
    let mut all = logins.outages(|name| policy.connection(name).is_some_and(is_watched));
    for group in node.radius.dead_groups(policy) {
        let asks = |c: &Connection| match c.remote_eap().map(|eap| &eap.server) {
            Some(EapServer::Radius(name)) => {
                policy.radius_group(name).is_some_and(|g| g.name == group)
            }
            _ => false,
        };
        let asking = policy.connections.with_settings(asks).into_iter();
        for Connection { name, .. } in asking.filter(|c| is_watched(c)).take(TUNNEL_ALERTS) {
            let text = format!(
                "nobody can log in at connection {name:?}: no server of RADIUS group {group:?} answers {}",
                node.name
            );
            all.insert(name.clone(), text);
        }
    }
    all.into_iter().take(TUNNEL_ALERTS).collect()
}
