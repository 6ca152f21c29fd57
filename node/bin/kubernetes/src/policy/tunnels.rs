//! The cluster's IKE SAs, as far as objects of the policy account for them.

use super::source::{Kind, Source};
use crate::member::{LocalMember, within};
use evergate_ike::identity::Identity;
use evergate_proto::admin::{ChildSaState, ListConnectionsRequest, ListSasRequest};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tonic::Status;

/// The deadline for the start of a listing.
const LIST_DEADLINE: Duration = Duration::from_secs(10);

/// The tunnels of a connection or a user.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    pub(super) ike_sas: i64,
    /// The names of the children that have a Child SA.
    pub(super) children: BTreeSet<String>,
    /// What the members have observed, if wanted traffic does not pass.
    pub(super) outage: Option<String>,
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
}

impl Tunnels {
    /// Lists the SAs of the whole cluster.
    pub(super) async fn read(member: &LocalMember) -> Result<Self, Status> {
        let request = ListSasRequest {
            established_only: true,
            ..ListSasRequest::default()
        };
        let listed = member
            .admin()
            .list_sas(within(LIST_DEADLINE, request))
            .await;
        let mut sas = listed?.into_inner();
        let mut tunnels = Self::default();
        while let Some(sa) = sas.message().await? {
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

    /// Adds what the members have observed.
    pub(super) async fn read_outages(&mut self, member: &LocalMember) -> Result<(), Status> {
        let request = ListConnectionsRequest {
            not_working: true,
            ..ListConnectionsRequest::default()
        };
        let request = within(LIST_DEADLINE, request);
        let mut all = member.admin().list_connections(request).await?.into_inner();
        while let Some(connection) = all.message().await? {
            if let Some(seen) = connection.observed.filter(|seen| seen.outage) {
                let usage = self.by_connection.entry(connection.name).or_default();
                usage.outage = Some(seen.text);
            }
        }
        Ok(())
    }

    /// The tunnels of a source, if it is of a kind that has any.
    pub(super) fn of(&self, source: &Source) -> Option<Usage> {
        let usage = match &source.kind {
            Kind::Connection => self.by_connection.get(source.name()),
            Kind::User(id) => id.as_ref().and_then(|id| self.by_peer.get(&user_key(id))),
            Kind::ConfigMap(_) | Kind::Authority | Kind::Pool => return None,
        };
        Some(usage.cloned().unwrap_or_default())
    }
}
