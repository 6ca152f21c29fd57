//! Finds the settings that a kind of built-in client cannot use.

use super::Concern;
use crate::Severity;
use evergate_ike::{
    identity::IdPattern,
    policy::{Connection, EapMethod, EapServer, Policy, SendCert},
    signature::KeyKind,
};
use evergate_model::selector::SelectorTemplate;
use std::collections::BTreeSet;

pub(super) fn review(policy: &Policy) -> Vec<Concern> {
    let connections = Vec::from_iter(policy.connections.iter().filter(|c| is_for_devices(c)));
    let has_only_eap_tls = connections.iter().all(|c| needs_eap_tls(c));
    let all = connections.iter().flat_map(|c| {
        let found = android(policy, c, has_only_eap_tls).chain(dns(policy, c));
        found.map(|text| {
            let text = format!("connection {:?}: {text}", c.name);
            Concern::new(Severity::Warning, "connection", &c.name, text)
        })
    });
    all.collect()
}

/// Whether a connection gives addresses to more than one peer.
fn is_for_devices(connection: &Connection) -> bool {
    let is_for_one = matches!(connection.remote_id, IdPattern::Exact(_));
    !connection.pools.is_empty() && (connection.remote_eap().is_some() || !is_for_one)
}

fn needs_eap_tls(connection: &Connection) -> bool {
    let server = connection.remote_eap().map(|eap| &eap.server);
    matches!(server, Some(EapServer::Local { methods, .. }) if methods[..] == [EapMethod::Tls])
}

fn selectors(connection: &Connection) -> impl Iterator<Item = &SelectorTemplate> {
    connection.children.iter().flat_map(|child| &child.local_ts)
}

fn android(
    policy: &Policy,
    connection: &Connection,
    has_only_eap_tls: bool,
) -> impl Iterator<Item = String> {
    let credentials = connection.auth.local.credentials().iter();
    let keys = Vec::from_iter(credentials.filter_map(|own| policy.private_key(&own.private_key)));
    let has_protocol =
        |ts: &SelectorTemplate| matches!(ts, SelectorTemplate::Fixed(s) if s.protocol != 0);
    let all = [
        (
            has_only_eap_tls,
            "has no EAP-TLS, and needs a connection with passwords or remote.auth = \"pubkey\"",
        ),
        (
            !keys.is_empty()
                && matches!(
                    connection.auth.send_cert,
                    SendCert::IfAsked | SendCert::Never
                ),
            "does not ask for our certificate, and needs send_cert = \"auto\"",
        ),
        (
            selectors(connection).any(has_protocol),
            "refuses a protocol in local_ts; access rules can limit ports instead",
        ),
        (
            !keys.is_empty() && keys.iter().all(|key| key.kind != KeyKind::Rsa),
            "needs a certificate with an RSA key in local.certs",
        ),
        (
            !connection.reauth_time.is_zero(),
            "ignores reauth_time, and is disconnected each time",
        ),
    ];
    let found = all.into_iter().filter(|(applies, _)| *applies);
    found.map(|(_, text)| format!("Android's built-in client {text}"))
}

fn dns(policy: &Policy, connection: &Connection) -> Vec<String> {
    let routes = Vec::from_iter(selectors(connection).flat_map(SelectorTemplate::fixed_networks));
    let pools = || connection.pools.iter().filter_map(|name| policy.pool(name));
    let servers = BTreeSet::from_iter(pools().flat_map(|pool| &pool.dns));
    let outside = servers
        .iter()
        .filter(|server| !routes.iter().any(|net| net.contains(**server)));
    let mut found = Vec::from_iter(outside.map(|server| {
        format!(
            "the DNS server {server} is outside local_ts, so no device reaches it by the tunnel"
        )
    }));
    let is_split = routes.iter().all(|net| net.prefix_len() > 0);
    if is_split && !servers.is_empty() && pools().all(|pool| pool.domains.is_empty()) {
        found.push("Apple's devices ask the DNS servers of a split tunnel only for a pool's domains, and there are none".into());
    }
    found
}
