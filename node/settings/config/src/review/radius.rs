//! Connections that name a RADIUS group which the policy does not have, or that rely on unverified
//! names; and servers behind a tunnel that not every request can take.

use super::Concern;
use crate::Severity;
use evergate_ike::{
    identity::IdPattern,
    policy::{Connection, EapServer, Policy, RadiusGroup},
};
use std::net::IpAddr;

pub(super) fn review(policy: &Policy) -> Vec<Concern> {
    let mut all = Vec::new();
    for connection in &policy.connections {
        let name = &connection.name;
        let relay = connection.remote_eap().and_then(|eap| match &eap.server {
            EapServer::Radius(group) => Some((group, "the connection's users cannot log in")),
            EapServer::Local { .. } => None,
        });
        let accounting = connection.accounting.as_ref();
        let accounting =
            accounting.map(|group| (group, "the connection's sessions are not accounted"));
        for (group, consequence) in relay.into_iter().chain(accounting) {
            let problem = match (policy.radius_group(group), &group[..], policy.radius.len()) {
                (Some(_), ..) => continue,
                (None, "", 0) => "needs a [radius.NAME] table".to_owned(),
                (None, "", _) => "does not say in remote.radius which RADIUS group it uses".into(),
                (None, ..) => format!("uses RADIUS group {group:?}, which is not configured"),
            };
            let text = format!("connection {name:?} {problem}: {consequence}");
            all.push(Concern::new(Severity::Error, "connection", name, text));
        }
        all.extend(unproven_names(policy, connection));
    }
    all.extend(
        policy
            .radius
            .iter()
            .filter_map(|g| behind_tunnel(policy, g)),
    );
    all
}

/// Only the owner of a tunnel can send through it, and only from within its selectors.
fn behind_tunnel(policy: &Policy, group: &RadiusGroup) -> Option<Concern> {
    let (server, (connection, child)) = group
        .servers
        .iter()
        .find_map(|s| Some((&s.host, policy.tunnel_to(s)?)))?;
    let is_inside = |source: &IpAddr| {
        let mut selectors = child.local_ts.iter().flat_map(|ts| ts.resolve(&[*source]));
        selectors.any(|ts| (ts.start..=ts.end).contains(source))
    };
    let problem = if !group.source_addrs.is_empty() && !group.source_addrs.iter().any(is_inside) {
        "none of source_addrs is in its local_ts: requests are dropped"
    } else if policy.gateways.len() > 1 {
        "only the member that serves that tunnel can use it: logins at other members fail"
    } else {
        return None;
    };
    let name = &group.name;
    let tunnel = &connection.name;
    let text = format!(
        "server {server} of RADIUS group {name:?} is behind connection {tunnel:?}, but {problem}"
    );
    Some(Concern::new(Severity::Warning, "RADIUS group", name, text))
}

/// No change adds this fault, but a stored policy may have it.
fn unproven_names(policy: &Policy, connection: &Connection) -> Option<Concern> {
    let eap = connection.remote_eap()?;
    let EapServer::Radius(group) = &eap.server else {
        return None;
    };
    let group = policy.radius_group(group)?;
    if !group.relays_unproven_names() {
        return None;
    }
    let mut pools = connection.pools.iter().filter_map(|name| policy.pool(name));
    let by = if eap.id != IdPattern::Any {
        "its eap_id"
    } else if !eap.groups.is_empty() {
        "its groups, which servers look up by name"
    } else if pools.any(|p| !(p.ids.is_empty() && p.groups.is_empty() && p.fixed.is_empty())) {
        "the ids, groups or fixed addresses of its pools"
    } else {
        "disabled users and max_devices"
    };
    let name = &connection.name;
    let group = &group.name;
    let text = format!(
        "connection {name:?} goes by names ({by}), but with EAP-TLS the holder of any certificate can claim any name: take tls out of the methods of RADIUS group {group:?}, or have its servers check the name and set checks_certificate_name = true"
    );
    Some(Concern::new(Severity::Warning, "connection", name, text))
}

#[cfg(test)]
mod tests {
    use crate::review::testing::{nothing, only};

    #[test]
    fn accounting_needs_its_group() {
        let site = "[secrets.s]\nsecret = 'k'\n[connections.a]\naccounting = 'corp'\n\
                    [connections.a.children.x]\n";
        only(
            site,
            "connection.a",
            "the connection's sessions are not accounted",
        );
        nothing(&format!(
            "{site}[radius.corp]\nservers = ['::1']\nsecret = 'k'"
        ));
    }

    #[test]
    fn names_that_decide_must_be_tied_to_certificates() {
        let people = "[connections.a]\nlocal.auth = 'eap'\nremote.auth = 'eap-radius'\n\
                      children.x = {}\n";
        let group = "[radius.corp]\nservers = ['::1']\nsecret = 'k'\n";
        let pool = "pools = ['p']\n[pools.p]\naddrs = '10.9.0.0/24'\nfixed = { boss = '10.9.0.7' }";
        for (lines, part) in [
            ("remote.eap_id = 'boss'", "its eap_id"),
            ("remote.groups = ['staff']", "its groups"),
            (pool, "fixed addresses"),
            ("", "disabled users"),
        ] {
            let text = format!("{people}{lines}\n{group}");
            nothing(&text);
            let text = format!("{text}methods = ['tls']\n");
            only(&text, "connection.a", part);
            nothing(&format!("{text}checks_certificate_name = true"));
        }
    }

    #[test]
    fn a_relay_needs_one_group() {
        let people = "[connections.a]\nlocal.auth = 'eap'\nremote.auth = 'eap-radius'\n\
                      [connections.a.children.x]\n";
        let keys = "servers = ['::1']\nsecret = 'k'\nmethods = ['mschapv2']";
        let group = |name| format!("[radius.{name}]\n{keys}\n");
        let one = group("one");
        let two = group("two");
        only(people, "connection.a", "needs a [radius.NAME] table");
        nothing(&format!("{people}{one}"));
        only(
            &format!("{people}{one}{two}"),
            "connection.a",
            "which RADIUS group",
        );
    }

    #[test]
    fn a_server_behind_a_tunnel_needs_a_source_within_it() {
        let text = "[secrets.s]\nsecret = 'k'\n[connections.hq.children.x]\n\
                    local_ts = ['10.1.0.0/24']\nremote_ts = ['10.7.0.0/24']\n\
                    [radius.corp]\nservers = ['10.7.0.12']\nsecret = 'k'\n";
        nothing(text);
        nothing(&format!("{text}source_addrs = ['10.1.0.1']"));
        let outside = format!("{text}source_addrs = ['192.0.2.2']");
        only(&outside, "RADIUS group.corp", "requests are dropped");
    }
}
