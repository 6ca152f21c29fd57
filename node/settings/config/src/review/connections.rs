//! Finds connections that are unreachable, carry nothing, or admit more peers than they appear to.

use super::Concern;
use crate::Severity;
use evergate_ike::{
    identity::IdPattern,
    policy::{
        Authority, ChildConfig, Connection, EnableTcp, LocalAuth, Policy, RedirectPolicy,
        RemoteAuth, StartAction, Wesp,
    },
};
use evergate_model::selector::{MAX_SELECTORS, SelectorTemplate};
use ipnet::IpNet;
use std::{collections::BTreeSet, net::Ipv4Addr};

pub(super) fn review(policy: &Policy) -> Vec<Concern> {
    let mut all = Vec::new();
    for connection in &policy.connections {
        let mut add = |severity, text| {
            all.push(Concern::new(severity, "connection", &connection.name, text));
        };
        let name = &connection.name;
        if let Some(first) = shadowing(policy, connection) {
            let text = format!(
                "connection {name:?} is never selected as responder: the earlier connection {:?} matches all its peers",
                first.name
            );
            add(Severity::Warning, text);
        }
        if has_no_gateway(connection, policy) {
            let text = format!(
                "connection {name:?} is never served: its local_addrs include no outer address of a virtual gateway"
            );
            add(Severity::Error, text);
        }
        if let RedirectPolicy::Gateway(id) = connection.redirect
            && policy.gateway(id).is_none()
        {
            let text = format!("connection {name:?} redirects to an unknown gateway");
            add(Severity::Error, text);
        }
        for text in with_shared_address(connection, policy) {
            add(Severity::Warning, text);
        }
        if initiates(connection) && policy.is_forwarded(policy.gateway_of(connection)) {
            let text = format!(
                "connection {name:?} cannot initiate: its gateway is forwarded, and reaches only peers that have sent to it"
            );
            add(Severity::Warning, text);
        }
        if let Some(text) = impersonation_risk(connection, policy) {
            add(Severity::Warning, text);
        }
        if connection.auth.remote.eap().is_some() && connection.auth.local == LocalAuth::Psk {
            let text = format!(
                "connection {name:?} asks for EAP and proves itself with a pre-shared key: built-in clients need a certificate, and each holder of the key can pose as the gateway"
            );
            add(Severity::Warning, text);
        }
        for child in &connection.children {
            for (severity, text) in of_child(connection, child) {
                add(severity, text);
            }
        }
    }
    all
}

/// Finds an earlier connection that shadows this one.
pub fn shadowing<'a>(policy: &'a Policy, connection: &'a Connection) -> Option<&'a Connection> {
    let all = &policy.connections;
    let first_among = |rivals: &mut dyn Iterator<Item = &'a Connection>| {
        let mut earlier = rivals.take_while(|c| all.precedes(&c.name, &connection.name));
        earlier.find(|c| shadows(c, connection))
    };
    let id = &connection.remote_id;
    if id.exact().is_some() || *id == IdPattern::Any || !connection.remote_addrs.is_empty() {
        return first_among(&mut all.for_peers_of(connection));
    }
    // Its peers would lead to all connections with a pattern, of which only two kinds contain it.
    first_among(&mut all.with_remote_id(&IdPattern::Any))
        .or_else(|| first_among(&mut all.with_remote_id(id)))
}

/// Whether an initiating peer that may use `later` always gets `earlier` instead. False if that
/// depends on the peer's messages or certificate.
fn shadows(earlier: &Connection, later: &Connection) -> bool {
    let own = |c: &Connection| c.own_identity(0, Ipv4Addr::UNSPECIFIED.into());
    let a = &earlier.auth;
    let b = &later.auth;
    contains_id(&earlier.remote_id, &later.remote_id)
        && contain(&earlier.local_addrs, &later.local_addrs)
        && ((is_named(earlier) && !is_told_apart(earlier, later))
            || (!is_named(earlier) && !is_named(later) && contain(&earlier.remote_addrs, &later.remote_addrs)))
        && own(earlier) == own(later)
        && (&a.remote, &a.ppk, a.more_remote.is_empty())
            == (&b.remote, &b.ppk, b.more_remote.is_empty())
        // A login in a later round may still choose between them.
        && (later.remote_eap().is_none() || a.more_remote == b.more_remote)
        && later
            .proposals
            .iter()
            .all(|p| earlier.proposals.contains(p))
}

/// Whether the peer has DNS names, which match any address.
fn is_named(connection: &Connection) -> bool {
    !connection.remote_names.is_empty()
}

/// Whether a later connection has a name or a single address by which it gets a peer that the host
/// names of an earlier one would take too.
fn is_told_apart(earlier: &Connection, later: &Connection) -> bool {
    let is_own = |name| !earlier.remote_names.contains(name);
    let mut hosts = later.remote_hosts();
    let has_own = later.remote_names.iter().any(is_own)
        || hosts.any(|host| earlier.may_yield_to(later, host));
    // Names do not choose among connections that begin with a login.
    has_own && later.auth.remote.eap().is_none()
}

/// Whether the first list covers all addresses of the second. An empty list means all addresses.
pub(super) fn contain(all: &[IpNet], some: &[IpNet]) -> bool {
    let one = |net: &IpNet| all.iter().any(|a| a.contains(net));
    all.is_empty() || (!some.is_empty() && some.iter().all(one))
}

/// Whether every identity matching the second pattern matches the first. Only simple cases are
/// detected.
pub(super) fn contains_id(all: &IdPattern, some: &IdPattern) -> bool {
    match (all, some) {
        (IdPattern::Any, _) => true,
        (all, IdPattern::Exact(id)) => all.matches(id),
        (all, some) => all == some,
    }
}

/// Warns of settings that do not work as usual with a shared outer address.
fn with_shared_address(connection: &Connection, policy: &Policy) -> Vec<String> {
    let name = &connection.name;
    let mut all = Vec::new();
    let gateway = policy.gateway_of(connection);
    if !policy.is_shared(gateway) {
        return all;
    }
    let is_within = matches!(
        connection.redirect,
        RedirectPolicy::Load | RedirectPolicy::Gateway(_)
    );
    if is_within && !policy.has_distinct_gateways() {
        all.push(format!(
            "connection {name:?} redirects no peer: all gateways have the same outer addresses, and the network spreads the peers"
        ));
    }
    if initiates(connection) && connection.enable_tcp != EnableTcp::No {
        all.push(format!(
            "connection {name:?} may initiate over TCP from a shared address: an attempt fails if the network delivers the answer to another member, so let the peer initiate"
        ));
    }
    all
}

/// Whether a connection starts tunnels by itself.
fn initiates(connection: &Connection) -> bool {
    let actions = |c: &ChildConfig| [c.start_action, c.close_action, c.dpd_action];
    let mut actions = connection.children.iter().flat_map(actions);
    actions.any(|action| action != StartAction::None)
}

/// Whether no virtual gateway has an address of a connection.
fn has_no_gateway(connection: &Connection, policy: &Policy) -> bool {
    let mut outer = policy.gateways.iter().flat_map(|g| &g.outer);
    let own = &connection.local_addrs;
    let has = |net: &IpNet| own.iter().any(|own| own.contains(&net.addr()));
    !policy.gateways.is_empty() && !own.is_empty() && !outer.any(has)
}

/// Warns if a connection accepts any identity while its trust settings let peers impersonate each
/// other.
fn impersonation_risk(connection: &Connection, policy: &Policy) -> Option<String> {
    let name = &connection.name;
    if connection.remote_id != IdPattern::Any {
        return None;
    }
    let RemoteAuth::Pubkey { raw_keys, .. } = &connection.auth.remote else {
        return None;
    };
    if !raw_keys.is_empty() {
        return Some(format!(
            "connection {name:?} authenticates peers by pubkeys and has no remote.id: the holder of any of the keys can claim any identity, including another peer's"
        ));
    }
    // An intermediate CA and its issuer count as one party.
    let anchors = connection.auth.remote.anchors(policy);
    let is_root = |a: &&&Authority| {
        a.subject == a.issuer || !anchors.iter().any(|other| other.subject == a.issuer)
    };
    let roots: BTreeSet<&[u8]> = anchors
        .iter()
        .filter(is_root)
        .map(|a| &a.subject[..])
        .collect();
    (roots.len() > 1).then(|| {
        format!(
            "connection {name:?} trusts {} CAs and has no remote.id: any of them can certify the identity of another CA's peer, and the holder then gets that peer's address",
            roots.len()
        )
    })
}

fn of_child(connection: &Connection, child: &ChildConfig) -> Vec<(Severity, String)> {
    let mut all = Vec::new();
    if child.is_pass() {
        return all; // an exception
    }
    let name = format!("child {:?} of connection {:?}", child.name, connection.name);
    let local = fixed(&child.local_ts);
    let remote = fixed(&child.remote_ts);
    let all_fixed = |templates: &[SelectorTemplate], nets: &[IpNet]| {
        !nets.is_empty()
            && templates
                .iter()
                .all(|t| matches!(t, SelectorTemplate::Fixed(_)))
    };
    let families = |nets: &[IpNet]| -> BTreeSet<bool> {
        nets.iter().map(|net| net.addr().is_ipv4()).collect()
    };
    if all_fixed(&child.local_ts, &local)
        && all_fixed(&child.remote_ts, &remote)
        && families(&local).is_disjoint(&families(&remote))
    {
        let text = format!("{name} carries nothing: one side has IPv4 only, and the other IPv6");
        all.push((Severity::Error, text));
    }
    for (key, templates) in [
        ("local_ts", &child.local_ts),
        ("remote_ts", &child.remote_ts),
    ] {
        if templates.len() > MAX_SELECTORS {
            let text = format!(
                "{name} has {} selectors in {key}: IKE carries at most {MAX_SELECTORS}, expected several children",
                templates.len()
            );
            all.push((Severity::Error, text));
        }
    }
    if is_readable_by_accident(child) {
        let text = format!(
            "{name} may carry its traffic unencrypted: AES-GMAC only authenticates. If that is \
             intended, list nothing else in esp_proposals, and set wesp"
        );
        all.push((Severity::Warning, text));
    }
    let is_of_one = matches!(connection.remote_id, IdPattern::Exact(_));
    if !connection.pools.is_empty() && !is_of_one && !remote.is_empty() {
        let text = format!(
            "{name} gives each peer all of {}, though peers get addresses from pools: any of them can take the others' traffic, expected remote_ts = [\"dynamic\"]",
            remote[0]
        );
        all.push((Severity::Warning, text));
    }
    all
}

/// Whether a child may go unencrypted, and nothing shows that this is intended. `gmac` looks much
/// like `gcm`, and among mixed proposals the peer chooses.
fn is_readable_by_accident(child: &ChildConfig) -> bool {
    let mut ciphers = child.esp_proposals.iter().flat_map(|p| &p.encryption);
    ciphers.clone().any(|e| !e.encrypts())
        && (child.wesp == Wesp::No || ciphers.any(|e| e.encrypts()))
}

/// The networks among selectors.
fn fixed(templates: &[SelectorTemplate]) -> Vec<IpNet> {
    let nets = templates.iter().flat_map(|template| match template {
        SelectorTemplate::Fixed(ts) => ts.networks(),
        SelectorTemplate::Dynamic { .. } => Vec::new(),
    });
    nets.collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::{nothing, only};

    const SECRET: &str = "[secrets.s]\nsecret = 'k'\n";

    /// Two connections with children, and a secret for all.
    fn two(first: &str, second: &str) -> String {
        format!(
            "[connections.a]\n{first}\n[connections.a.children.x]\n[connections.b]\n{second}\n[connections.b.children.x]\n{SECRET}"
        )
    }

    #[test]
    fn traffic_that_is_not_encrypted_is_pointed_out_unless_it_is_clearly_meant() {
        let child = |proposal: &str, wesp: &str| {
            format!(
                "[connections.a.children.x]\nesp_proposals = ['{proposal}']\nwesp = '{wesp}'\n{SECRET}"
            )
        };
        only(&child("aes128gmac", "no"), "connection.a", "unencrypted");
        only(
            &child("aes128gcm16-aes128gmac", "yes"),
            "connection.a",
            "unencrypted",
        );
        nothing(&child("aes128gmac", "yes"));
    }

    #[test]
    fn a_connection_behind_one_that_takes_all_is_found() {
        let roaming = "remote.id = '*.test'";
        for second in [
            "remote.id = 'b.test'",
            "remote.id = '*.test'",
            "remote.id = 'b.test'\nremote_addrs = ['192.0.2.1']",
        ] {
            only(
                &two(roaming, second),
                "connection.b",
                "the earlier connection \"a\" matches all its peers",
            );
        }
        nothing(&two("remote.id = 'b.test'", roaming));
        let one = "remote.id = 'b.test'";
        only(&two(one, one), "connection.b", "matches all its peers");
        for second in [
            "remote.id = 'b.other'",
            "",
            "remote.id = 'b.test'\nlocal.id = 'gw.test'",
            "remote.id = 'b.test'\nproposals = ['aes256gcm16-prfsha384-ecp521']",
        ] {
            nothing(&two(roaming, second));
        }
        let from = |net: &str| format!("remote_addrs = ['{net}']");
        only(
            &two(&from("192.0.2.0/24"), &from("192.0.2.7")),
            "connection.b",
            "matches all its peers",
        );
        nothing(&two(&from("192.0.2.7"), &from("192.0.2.0/24")));
        nothing(&two(&from("192.0.2.7"), "remote_addrs = ['peer.test']"));
        for second in ["b.dyn.test", "192.0.2.7"] {
            nothing(&two(&from("a.dyn.test"), &from(second)));
        }
        for second in ["a.dyn.test", "192.0.2.0/24"] {
            let text = two(&from("a.dyn.test"), &from(second));
            only(&text, "connection.b", "matches all its peers");
        }
    }

    #[test]
    fn a_connection_that_no_gateway_serves_is_found() {
        let gateways = "[gateways.g]\nouter = ['192.0.2.2/24']\n";
        let with = |local: &str| {
            format!(
                "[connections.a]\nlocal_addrs = ['{local}']\n[connections.a.children.x]\n{SECRET}{gateways}"
            )
        };
        only(&with("192.0.2.3"), "connection.a", "is never served");
        nothing(&with("192.0.2.2"));
        nothing(&with("192.0.2.0/24"));
    }

    #[test]
    fn children_that_carry_nothing_or_the_wrong_things_are_found() {
        let child = |local: &str, remote: &str| {
            format!(
                "[connections.a.children.x]\nlocal_ts = [{local}]\nremote_ts = [{remote}]\n{SECRET}"
            )
        };
        only(
            &child("'10.1.0.0/16'", "'2001:db8::/64'"),
            "connection.a",
            "carries nothing",
        );
        nothing(&child("'0.0.0.0/0'", "'0.0.0.0/0'"));
        nothing(&child("'10.1.0.0/16', 'fd00::/64'", "'10.2.0.0/16'"));
        nothing(&child("'dynamic'", "'2001:db8::/64'"));
        let many: Vec<String> = (0..256).map(|n| format!("'10.2.{n}.0/24'")).collect();
        only(
            &child("'10.1.0.0/16'", &many.join(", ")),
            "connection.a",
            "256 selectors",
        );
    }

    #[test]
    fn a_forwarded_gateway_cannot_initiate() {
        let with = |gateway: &str, action: &str| {
            format!(
                "[gateways.g]\nouter = ['192.0.2.2/32']\n{gateway}\n[connections.a]\nremote_addrs = ['192.0.2.1']\n[connections.a.children.x]\nstart_action = '{action}'\n{SECRET}"
            )
        };
        let forwarded = "forwarded = { ike_port = 10500, nat_port = 14500 }";
        only(&with(forwarded, "trap"), "connection.a", "cannot initiate");
        nothing(&with(forwarded, "none"));
        nothing(&with("", "trap"));
    }

    #[test]
    fn users_with_addresses_of_a_pool_need_no_more() {
        let roaming = |id: &str, remote: &str| {
            format!(
                "[connections.a]\npools = ['p']\nremote.id = '{id}'\n[connections.a.children.x]\nremote_ts = ['{remote}']\n[pools.p]\naddrs = '10.9.0.0/24'\n{SECRET}"
            )
        };
        only(
            &roaming("*@staff.test", "0.0.0.0/0"),
            "connection.a",
            "can take the others' traffic",
        );
        nothing(&roaming("*@staff.test", "dynamic"));
        nothing(&roaming("bob@staff.test", "10.7.0.0/24"));
    }

    #[test]
    fn what_a_shared_address_rules_out_is_pointed_out() {
        let with = |second: &str, key: &str, action: &str| {
            format!(
                "[gateways.g]\nouter = ['192.0.2.2/32']\nshared = true\n[gateways.h]\nouter = ['{second}/32']\nshared = true\n\
                 [connections.a]\nremote_addrs = ['192.0.2.1']\n{key}\n[connections.a.children.x]\nstart_action = '{action}'\n{SECRET}"
            )
        };
        let same = "192.0.2.2";
        let other = "192.0.2.3";
        let load = "redirect = 'load'";
        let tcp = "enable_tcp = 'fallback'";
        only(&with(same, load, "none"), "connection.a", "redirects no");
        nothing(&with(other, load, "none"));
        only(&with(same, tcp, "start"), "connection.a", "over TCP");
        nothing(&with(same, tcp, "none"));
    }
}
