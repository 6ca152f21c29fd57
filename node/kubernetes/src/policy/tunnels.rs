//! The cluster's IKE SAs, as far as objects of the policy account for them.

use super::source::{Kind, Source};
use crate::member::{LocalMember, within};
use evergate_ike::{
    identity::Identity,
    policy::{Policy, RemoteAuth},
};
use evergate_proto::admin::{
    ChildSaState, IkeSa, ListSasRequest, TerminateRequest, terminate_request::Target,
};
use futures::{StreamExt, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tonic::Status;
use tracing::info;

/// The deadline for the start of a listing.
const LIST_DEADLINE: Duration = Duration::from_secs(10);

/// The time to wait for a peer to acknowledge a deletion. The member goes on trying afterwards.
const TERMINATE_DEADLINE: Duration = Duration::from_secs(1);

/// The number of deletions under way at a time.
const TERMINATIONS: usize = 64;

/// The tunnels of a connection or a user.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    pub(super) ike_sas: i64,
    /// The names of the children that have a Child SA.
    pub(super) children: BTreeSet<String>,
}

/// Decides which SAs have lost the object that admitted them.
pub(super) struct Orphans<'a> {
    /// The connections that some object defines, even an invalid one: a mistake ends no tunnel.
    connections: BTreeSet<&'a str>,
    /// The identities of all users, likewise.
    users: BTreeSet<String>,
    /// The policy in force.
    policy: &'a Policy,
}

impl<'a> Orphans<'a> {
    pub(super) fn new(sources: &'a [Source], policy: &'a Policy) -> Self {
        let entries = sources.iter().flat_map(Source::fragments);
        let entries = entries.flat_map(|fragment| &fragment.entries);
        let defined = entries.filter(|entry| entry.table == "connections");
        let resources = sources.iter().filter(|s| s.kind == Kind::Connection);
        let users = sources.iter().filter_map(|source| match &source.kind {
            Kind::User(identity) => identity.as_ref().map(user_key),
            _ => None,
        });
        Self {
            connections: (defined.map(|entry| entry.name.as_str()))
                .chain(resources.map(Source::name))
                .collect(),
            users: users.collect(),
            policy,
        }
    }

    pub(super) fn contains(&self, sa: &IkeSa) -> bool {
        !self.connections.contains(sa.connection.as_str()) || self.lost_key(sa) == Some(true)
    }

    /// Whether the peer authenticated by a pre-shared key, and has none any more.
    fn lost_key(&self, sa: &IkeSa) -> Option<bool> {
        let policy = self.policy;
        let connection = policy
            .connections
            .iter()
            .find(|c| c.name == sa.connection)?;
        let (local, remote) = (sa.local_id.parse().ok()?, sa.remote_id.parse().ok()?);
        let by_key = matches!(connection.auth.remote, RemoteAuth::Psk);
        let is_user = self.users.contains(&user_key(&remote));
        Some(by_key && !is_user && policy.secret(&local, &remote).is_none())
    }
}

/// An identity as a key of a map. Names in identities match regardless of case.
fn user_key(identity: &Identity) -> String {
    identity.to_string().to_ascii_lowercase()
}

/// The established SAs at one time.
#[derive(Default)]
pub(super) struct Tunnels {
    by_connection: BTreeMap<String, Usage>,
    by_peer: BTreeMap<String, Usage>,
    orphans: Vec<u64>,
}

impl Tunnels {
    /// Lists the SAs of the whole cluster.
    pub(super) async fn read(
        member: &LocalMember,
        orphans: Option<&Orphans<'_>>,
    ) -> Result<Self, Status> {
        let request = ListSasRequest {
            established_only: true,
            ..ListSasRequest::default()
        };
        let listed = member
            .admin()
            .list_sas(within(LIST_DEADLINE, request))
            .await;
        let (mut sas, mut tunnels) = (listed?.into_inner(), Self::default());
        while let Some(sa) = sas.message().await? {
            if orphans.is_some_and(|orphans| orphans.contains(&sa)) {
                tunnels.orphans.push(sa.id);
            }
            for usage in [
                tunnels.by_connection.entry(sa.connection.clone()),
                tunnels.by_peer.entry(sa.remote_id.to_ascii_lowercase()),
            ] {
                let usage = usage.or_default();
                let children = sa.children.iter();
                let live = children.filter(|child| child.state() == ChildSaState::Live);
                usage.ike_sas += 1;
                usage.children.extend(live.map(|child| child.name.clone()));
            }
        }
        Ok(tunnels)
    }

    /// The tunnels of a source, if it is of a kind that has any.
    pub(super) fn of(&self, source: &Source) -> Option<Usage> {
        let usage = match &source.kind {
            Kind::Connection => self.by_connection.get(source.name()),
            Kind::User(id) => id.as_ref().and_then(|id| self.by_peer.get(&user_key(id))),
            Kind::ConfigMap(_) | Kind::Pool => return None,
        };
        Some(usage.cloned().unwrap_or_default())
    }

    /// Deletes the orphans, and returns whether there were any.
    pub(super) async fn close_orphans(&self, member: &LocalMember) -> bool {
        if self.orphans.is_empty() {
            return false;
        }
        info!(
            event = "orphans-closed",
            "closing {} IKE SAs whose connection or user was deleted",
            self.orphans.len()
        );
        let close = |id| async move {
            let target = Some(Target::Ike(id));
            let request = within(TERMINATE_DEADLINE, TerminateRequest { target });
            // An SA that stays is found again.
            let _ = member.admin().terminate(request).await;
        };
        let orphans = stream::iter(self.orphans.clone());
        orphans.for_each_concurrent(TERMINATIONS, close).await;
        true
    }
}
