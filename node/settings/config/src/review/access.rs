//! Finds access rules that have no effect, and ways around them.

use super::{Concern, connections::contains_id};
use crate::{Severity, https_origin, tables::portal::unusable_connection};
use evergate_ike::policy::{AccessRule, Connection, Policy, Source};
use evergate_model::{
    UnixMillis,
    portal::{ConnectMode, OidcProvider, Portal},
    selector::{SelectorTemplate, TrafficSelector},
};

/// The hosts of issuers at which anybody can get an account.
const PUBLIC_ISSUERS: [&str; 7] = [
    "accounts.google.com",
    "appleid.apple.com",
    "codeberg.org",
    "gitlab.com",
    "login.live.com",
    "www.facebook.com",
    "www.linkedin.com",
];

/// The tenants of Microsoft that stand for everybody's accounts.
const PUBLIC_TENANTS: [&str; 4] = [
    "common",
    "consumers",
    "organizations",
    "9188040d-6c67-4c5b-b112-36a304b66dad",
];

pub(super) fn review(policy: &Policy, now: UnixMillis) -> Vec<Concern> {
    let access = &policy.access;
    let ruled = Vec::from_iter(policy.connections.iter().filter(|c| c.access_rules));
    let mut all = Vec::new();
    let mut warn = |kind, name: &str, text| {
        all.push(Concern::new(Severity::Warning, kind, name, text));
    };
    if ruled.is_empty() {
        let rule = access.rules.first().map(|rule| ("rule", &rule.name));
        let quota = access.quotas.first().map(|quota| ("quota", &quota.name));
        for (kind, name) in rule.into_iter().chain(quota) {
            let text = format!(
                "no connection has access_rules = true, so {kind} {name:?} and any other {kind} \
                 have no effect"
            );
            warn(kind, name, text);
        }
    } else {
        for rule in access.rules.iter() {
            if let Some(to) = uncarried(rule, &ruled) {
                let name = &rule.name;
                let text = format!(
                    "rule {name:?} allows {to}, which is outside the local_ts of every connection \
                     with access_rules: no tunnel carries such packets"
                );
                warn("rule", name, text);
            }
        }
        for open in policy.connections.iter().filter(|c| !c.access_rules) {
            if let Some(other) = ruled.iter().find(|other| share_users(open, other)) {
                let name = &open.name;
                let other = &other.name;
                let text = format!(
                    "connection {name:?} has no access_rules, and admits users of connection \
                     {other:?} with their own credentials: they can bypass the rules"
                );
                warn("connection", name, text);
            }
        }
    }
    for provider in access.providers.iter().filter(|p| admits_the_public(p)) {
        let name = &provider.name;
        let text = format!(
            "provider {name:?} has allow_everybody, but anybody can get an account there: use \
             allow_domains or allow_groups"
        );
        warn("provider", name, text);
    }
    let of_group = access.quotas.iter().find(|q| !q.audience.groups.is_empty());
    if let Some(quota) = of_group.filter(|_| !access.providers.is_empty())
        && !access.quotas.iter().any(|quota| quota.audience.everybody)
    {
        let name = &quota.name;
        let text = format!(
            "whoever loses the groups of quota {name:?}, or signs in without them, has no limit: \
             add a quota with everybody = true"
        );
        warn("quota", name, text);
    }
    let portal = access.portal.as_ref();
    let fault = portal.and_then(|portal| unusable_connection(portal, &policy.connections));
    let has_domains = |portal: &Portal| {
        let names = policy
            .connection(&portal.connection)
            .into_iter()
            .flat_map(|c| &c.pools);
        let mut pools = names.filter_map(|name| policy.pool(name));
        pools.any(|pool| !pool.domains.is_empty())
    };
    if portal.is_some_and(|p| p.profile.connect == ConnectMode::OnDemand && !has_domains(p)) {
        let text = "the portal's profiles connect on demand, but the connection's pools have no \
                    domains that could start a tunnel";
        all.push(Concern::new(Severity::Warning, "portal", "", text.into()));
    }
    all.extend(sources(policy, &ruled));
    all.extend(expired(policy, now));
    all.extend(fault.map(|text| Concern::new(Severity::Error, "portal", "", text)));
    all
}

/// Rules that have expired.
fn expired(policy: &Policy, now: UnixMillis) -> impl Iterator<Item = Concern> {
    let rules = policy.access.rules.iter();
    let expired = rules.filter(move |rule| rule.has_expired(now));
    expired.map(|AccessRule { name, .. }| {
        let text = format!("rule {name:?} has expired, and allows nothing");
        Concern::new(Severity::Warning, "rule", name, text)
    })
}

/// Sources that do not exist, that no rule names, or that consist of several CAs.
fn sources(policy: &Policy, ruled: &[&Connection]) -> Vec<Concern> {
    let access = &policy.access;
    let mut all = Vec::new();
    let mut warn = |kind, name: &str, text| {
        all.push(Concern::new(Severity::Warning, kind, name, text));
    };
    let in_use = Vec::from_iter(ruled.iter().map(|connection| connection.source()));
    let exists = |source: &Source| match source {
        Source::Provider(name) => access.provider(name).is_some(),
        source => in_use.contains(source),
    };
    for (kind, name, audience) in access.audiences().filter(|_| !ruled.is_empty()) {
        if let Some(source) = audience.sources.iter().find(|source| !exists(source)) {
            let text = format!(
                "{kind} {name:?} names the source {source}, which no connection with access_rules \
                 has"
            );
            warn(kind, name, text);
        }
    }
    let specific = || {
        access
            .audiences()
            .filter(|(.., a)| !a.everybody || !a.sources.is_empty())
    };
    for (connection, source) in ruled.iter().zip(&in_use) {
        let name = &connection.name;
        let is_named = specific().any(|(.., audience)| audience.trusts(source));
        if !source.has_entries() && !is_named && specific().next().is_some() {
            let or = match source {
                Source::Connection(_) => ", or set local_users if they are the cluster's own users",
                _ => "",
            };
            let text = format!(
                "the peers of connection {name:?} get only the rules and quotas for everybody: add \
                 \"{source}\" to the sources of others{or}"
            );
            warn("connection", name, text);
        }
        let last = connection.remote_auths().last();
        let count = last.map_or(0, |auth| auth.anchors(policy).len());
        if count > 1 && is_named {
            let text = format!(
                "connection {name:?} trusts {count} CAs, and each can issue a certificate for any \
                 name that a rule has: give each organisation a connection with its own cacerts"
            );
            warn("connection", name, text);
        }
    }
    all
}

/// Warnings about a change that leaves tunnels up, but takes away what they reach.
pub fn confinements(before: &Policy, after: &Policy) -> Vec<String> {
    let old = &before.access;
    let new = &after.access;
    let mut all = Vec::new();
    let has_common_rule = new.rules.iter().any(|rule| rule.audience.everybody);
    let changed = before.connections.difference(&after.connections).new;
    for connection in changed.into_iter().filter(|c| c.access_rules) {
        let name = &connection.name;
        if !has_common_rule && before.connection(name).is_some_and(|c| !c.access_rules) {
            all.push(format!(
                "warning: connection {name:?} gets access_rules, and no rule is for everybody: its \
                 users reach only what rules give them or their groups"
            ));
        }
    }
    if old.portal.is_some() && new.portal.is_none() {
        all.push(
            "warning: without the portal, all sign-ins end, and the people who have used the \
             portal reach nothing"
                .to_owned(),
        );
    }
    for provider in old.providers.iter().filter(|_| new.portal.is_some()) {
        if !new.providers.iter().any(|p| p.issuer == provider.issuer) {
            all.push(format!(
                "warning: the sign-ins at provider {:?} end, and its people reach nothing",
                provider.name
            ));
        }
    }
    all
}

/// The first destination of a rule that none of these connections carries.
fn uncarried<'a>(rule: &'a AccessRule, ruled: &[&Connection]) -> Option<&'a TrafficSelector> {
    rule.to.iter().chain(&rule.from).find(|to| {
        let children = ruled.iter().flat_map(|connection| &connection.children);
        // A child without remote selectors bypasses the tunnels.
        let tunnels = children.filter(|child| !child.is_pass());
        !tunnels
            .flat_map(|child| &child.local_ts)
            .any(|ts| match ts {
                SelectorTemplate::Fixed(ts) => ts.intersect(to).is_some(),
                SelectorTemplate::Dynamic { .. } => true,
            })
    })
}

/// Whether one login by EAP is good for both connections.
fn share_users(one: &Connection, other: &Connection) -> bool {
    let Some((a, b)) = one.remote_eap().zip(other.remote_eap()) else {
        return false;
    };
    let is_for_all = a.groups.is_empty() || b.groups.is_empty();
    one.has_trust_of(other)
        && (is_for_all || a.groups.iter().any(|group| b.groups.contains(group)))
        && (contains_id(&a.id, &b.id) || contains_id(&b.id, &a.id))
}

fn admits_the_public(provider: &OidcProvider) -> bool {
    let mut parts = provider.issuer.split('/').skip(2);
    let origin = https_origin(&format!("https://{}", parts.next().unwrap_or_default()));
    let is_public = origin.is_some_and(|(_, host)| match &host[..] {
        "login.microsoftonline.com" => parts.any(|part| PUBLIC_TENANTS.contains(&part)),
        host => PUBLIC_ISSUERS.contains(&host),
    });
    provider.admission.everybody && is_public
}
