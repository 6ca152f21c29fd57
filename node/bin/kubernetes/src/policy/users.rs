//! `VpnUser` objects. A mistake keeps the earlier version of an object in force, but never keeps
//! admitting a user who is disabled or deleted.

use super::{
    fragment::Fragment,
    source::{Kind, Source},
};
use crate::{
    member::{LocalMember, within},
    resources::{VpnUser, VpnUserSpec},
};
use evergate_catalog::log;
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{Connection, Policy, name_of, names_in, user_name},
};
use evergate_model::selector::SelectorTemplate;
use evergate_proto::admin::{ListUsersRequest, UpdateUserRequest};
use kube::ResourceExt;
use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};
use tonic::Status;

/// The deadline for a call to the member.
const DEADLINE: Duration = Duration::from_secs(10);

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

/// The identities of gateways and sites. Anyone who may write a `VpnUser` could otherwise take one
/// over with a key, or bar it.
pub(super) struct Sites<'a> {
    names: BTreeSet<String>,
    /// The patterns of connections whose peers have networks of their own.
    patterns: Vec<&'a IdPattern>,
}

impl<'a> Sites<'a> {
    /// The identities in a policy, in which the secrets `of_users` do not count.
    pub(super) fn of(policy: &'a Policy, of_users: &BTreeSet<&str>) -> Self {
        let peers = policy.connections.iter();
        let peers = peers.filter(|c| c.remote_eap().is_none());
        let secrets = policy.secrets.iter();
        let secrets = secrets.filter(|secret| !of_users.contains(secret.name.as_str()));
        let ids = peers
            .clone()
            .map(|c| &c.remote_id)
            .chain(secrets.flat_map(|s| &s.ids));
        let exact = ids.filter_map(|id| match id {
            IdPattern::Exact(id) => Some(names_in(id)),
            _ => None,
        });
        let own = |c: &Connection| name_of(&c.own_identity(0, Ipv4Addr::UNSPECIFIED.into()));
        let patterns = peers.filter(|c| has_networks(c)).map(|c| &c.remote_id);
        Self {
            names: exact
                .flatten()
                .chain(policy.connections.iter().map(own))
                .collect(),
            patterns: patterns
                .filter(|id| !matches!(id, IdPattern::Any | IdPattern::Exact(_)))
                .collect(),
        }
    }

    pub(super) fn contains(&self, id: &Identity) -> bool {
        self.names.contains(&name_of(id)) || self.patterns.iter().any(|p| p.matches(id))
    }
}

fn has_networks(connection: &Connection) -> bool {
    let mut remote = connection.children.iter().flat_map(|c| &c.remote_ts);
    connection.pools.is_empty() && remote.any(|ts| matches!(ts, SelectorTemplate::Fixed(_)))
}

/// The users whom the sources still admit, as far as that can be told while one is invalid.
pub(super) struct Admitted<'a> {
    names: BTreeSet<String>,
    /// The texts that cannot be parsed and may have users, in lower case.
    unreadable: Vec<&'a str>,
}

impl<'a> Admitted<'a> {
    pub(super) fn by(sources: &'a [Source]) -> Self {
        let entries = sources.iter().flat_map(Source::fragments);
        let entries = entries.flat_map(|fragment| &fragment.entries);
        let enabled = entries.filter(|entry| {
            let disabled = entry.value.get("disabled");
            entry.table == "users" && disabled.and_then(toml::Value::as_bool) != Some(true)
        });
        let unreadable = sources.iter().filter_map(|s| s.unreadable.as_deref());
        Self {
            names: enabled.filter_map(|entry| user_name(&entry.name)).collect(),
            unreadable: unreadable.filter(|text| text.contains("users")).collect(),
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.names.contains(name) || self.unreadable.iter().any(|text| text.contains(name))
    }

    /// Disables all other users of the policy in force. The next valid document supersedes that.
    pub(super) async fn disable_others(&self, member: &LocalMember) -> Result<(), Status> {
        let request = within(DEADLINE, ListUsersRequest::default());
        let mut users = member.admin().list_users(request).await?.into_inner();
        let mut others = Vec::new();
        while let Some(user) = users.message().await? {
            if user.configured && !user.disabled && !self.contains(&user.name) {
                others.push(user.name);
            }
        }
        for name in others {
            log!(
                UserDisabled,
                "disabling user {name:?}, although the other objects cannot be applied"
            );
            let request = UpdateUserRequest {
                name,
                disabled: Some(true),
                in_policy: true,
                ..UpdateUserRequest::default()
            };
            member
                .admin()
                .update_user(within(DEADLINE, request))
                .await?;
        }
        Ok(())
    }
}
