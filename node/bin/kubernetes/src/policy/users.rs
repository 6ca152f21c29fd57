//! `VpnUser` objects. A mistake keeps the earlier version of an object in force, but never keeps
//! admitting a user who is disabled or deleted.

use super::{
    document::Blame,
    fragment::{Entry, Fragment},
    source::{Kind, Source},
};
use crate::resources::{VpnUser, VpnUserSpec};
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{Connection, Policy, name_of, names_in},
};
use evergate_model::selector::SelectorTemplate;
use kube::ResourceExt;
use std::{collections::BTreeSet, net::Ipv4Addr};

/// The source of a user. Its last resort is an entry that is disabled and has nothing that could be
/// wrong, which also keeps a suspension in the cluster alive.
pub(super) fn source(user: &VpnUser) -> Source {
    let kind = Kind::User(user.spec.id.parse().ok());
    let mut source = Source::of_resource(user, kind, Fragment::user);
    let is_disabled = user.spec.is_disabled();
    let status = user.status.as_ref();
    let accepted = status.and_then(|status| status.last_accepted_spec.as_deref());
    let accepted = accepted.and_then(|json| serde_json::from_str::<VpnUserSpec>(json).ok());
    let (had, id) = accepted.map(|spec| (spec.groups(), spec.id)).unzip();
    for version in source.offer.versions.iter_mut().flatten() {
        version.accepted_groups = had.clone().unwrap_or_default();
    }
    let bare = id.or_else(|| is_disabled.then(|| user.spec.id.clone()));
    let bare = bare.map(|id| VpnUserSpec {
        id,
        psk: None,
        password: None,
        settings: [("disabled".to_owned(), true.into())].into_iter().collect(),
    });
    let versions = &mut source.offer.versions;
    if is_disabled {
        versions.truncate(1);
    }
    versions.extend(bare.map(|spec| Fragment::user(&user.name_any(), &spec)));
    source
}

/// Refuses users who have the identity of a gateway or a site. Anyone who may write a `VpnUser`
/// could otherwise take one over with a key, or bar it. `policies` have all connections.
pub(super) fn spare_sites<'a>(
    fragments: &[(usize, &'a Fragment)],
    policies: [&Policy; 2],
    of_operator: impl Iterator<Item = &'a Entry>,
) -> Result<(), Vec<Blame>> {
    let others = fragments.iter().filter(|(_, f)| f.user.is_none());
    let others = others.flat_map(|(_, fragment)| &fragment.entries);
    let secrets = others.chain(of_operator);
    // A user that stays as it is in force has no fragment of its own kind.
    let secrets = secrets.filter(|e| e.table == "secrets" && !e.name.starts_with("user/"));
    let ids = secrets.filter_map(|secret| secret.value.get("ids")?.as_array());
    let ids = Vec::from_iter(ids.flatten().filter_map(|id| id.as_str()?.parse().ok()));
    let sites = Sites::of(policies, &ids);
    let blame = |&(source, fragment): &(usize, &Fragment)| {
        let id = fragment.user.as_ref().filter(|id| sites.contains(id))?;
        let reason = format!(
            "{id} is the identity of a site or a gateway, expected that of a user; a site's key is the psk of its connection"
        );
        Some(Blame::whole(source, reason))
    };
    let blames = Vec::from_iter(fragments.iter().filter_map(blame));
    blames.is_empty().ok_or(blames)
}

/// The identities of gateways and sites.
struct Sites<'a> {
    names: BTreeSet<String>,
    /// The patterns of connections whose peers have networks of their own.
    patterns: Vec<&'a IdPattern>,
}

impl<'a> Sites<'a> {
    /// The identities in the connections of these policies, and those that keys are for.
    fn of(policies: [&'a Policy; 2], of_secrets: &[IdPattern]) -> Self {
        let connections = policies.into_iter().flat_map(|p| p.connections.iter());
        let peers = connections.clone().filter(|c| c.remote_eap().is_none());
        let ids = peers.clone().map(|c| &c.remote_id).chain(of_secrets);
        let exact = ids.filter_map(IdPattern::exact).flat_map(names_in);
        let own = |c: &Connection| name_of(&c.own_identity(0, Ipv4Addr::UNSPECIFIED.into()));
        let patterns = peers.filter(|c| has_networks(c)).map(|c| &c.remote_id);
        Self {
            names: exact.chain(connections.map(own)).collect(),
            patterns: patterns
                .filter(|id| !matches!(id, IdPattern::Any | IdPattern::Exact(_)))
                .collect(),
        }
    }

    fn contains(&self, id: &Identity) -> bool {
        self.names.contains(&name_of(id)) || self.patterns.iter().any(|p| p.matches(id))
    }
}

fn has_networks(connection: &Connection) -> bool {
    let mut remote = connection.children.iter().flat_map(|c| &c.remote_ts);
    connection.pools.is_empty() && remote.any(|ts| matches!(ts, SelectorTemplate::Fixed(_)))
}
