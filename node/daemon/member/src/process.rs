//! This process's implementations of the traits that gateway services use.

use crate::{health::Health, marked, relay::Relays, streamed::RecentEdges};
use evergate_aaa::dhcp::DhcpRelay;
use evergate_cluster::{ProposeError, Replica, raft::Cluster};
use evergate_gateway::{
    dhcp::query::{DhcpError, DhcpGrant, DhcpQuery},
    log::{LogFailed, Replicated},
    service::Process,
    takeover::RecentEdge,
};
use evergate_model::{Endpoints, GatewayId};
use evergate_state::{Command, Outcome, State, Topic};
use futures::{FutureExt, future::BoxFuture};
use std::{io, net::IpAddr, sync::Arc};
use tokio::sync::watch;

/// The log of this member.
pub(crate) struct MemberLog {
    pub(crate) replica: Replica,
    pub(crate) health: Health,
}

impl Replicated for MemberLog {
    fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, LogFailed>> {
        let replica = self.replica.clone();
        let health = self.health.clone();
        let proposal = async move {
            let outcomes = replica.propose(vec![command]).await;
            // An error ends the service. In holdover the proposal waits, as it would for a
            // majority.
            let has_failed = || replica.failed().borrow().is_some();
            if outcomes
                .as_ref()
                .is_err_and(|e| matches!(e, ProposeError::Failed(_)) || has_failed())
            {
                health.halted().cancelled().await;
            }
            let outcomes = outcomes.map_err(|e| LogFailed::Proposal(Arc::new(e)))?;
            outcomes.into_iter().next().ok_or(LogFailed::NoOutcome)
        };
        proposal.boxed()
    }

    fn show(&self, to: &mut dyn FnMut(&State)) {
        self.replica.read(to);
    }
}

/// The process interface of a cluster member.
pub(crate) struct MemberProcess {
    /// The source of the member list and addresses.
    pub(crate) cluster: Cluster,
    /// The queues of gateways that are not served here.
    pub(crate) relays: Arc<Relays>,
    /// The number of IKE SA changes that the firewall rules for pools reflect.
    pub(crate) ruled: watch::Receiver<u64>,
    /// The changes of each topic of the state.
    pub(crate) topics: [watch::Receiver<u64>; Topic::ALL.len()],
    /// False while nothing can be committed.
    pub(crate) can_commit: watch::Receiver<bool>,
    /// The replay edges outside the log. Without them, all edges are committed.
    pub(crate) edges: Option<Arc<RecentEdges>>,
    /// Talks to DHCP servers.
    pub(crate) dhcp: Arc<DhcpRelay>,
}

impl Process for MemberProcess {
    fn is_member(&self, address: IpAddr) -> bool {
        crate::reach::known_members(&self.cluster).contains(&address)
    }

    fn rules_cover(&self, changes: u64) -> BoxFuture<'static, ()> {
        let mut ruled = self.ruled.clone();
        async move { drop(ruled.wait_for(|ruled| *ruled >= changes).await) }.boxed()
    }

    fn follow(&self, topic: Topic) -> watch::Receiver<u64> {
        self.topics[topic as usize].clone()
    }

    fn can_commit(&self) -> watch::Receiver<bool> {
        self.can_commit.clone()
    }

    fn share_edges(
        &self,
        gateway: GatewayId,
        edges: Vec<(u32, Option<RecentEdge>)>,
    ) -> BoxFuture<'static, bool> {
        match &self.edges {
            Some(recent) => recent.share(gateway, edges),
            None => async { false }.boxed(),
        }
    }

    fn recent_edge(&self, spi_in: u32) -> Option<RecentEdge> {
        self.edges.as_ref()?.get(spi_in)
    }

    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        async move { marked::resolve(&name).await }.boxed()
    }

    fn ask_dhcp(&self, query: DhcpQuery) -> BoxFuture<'static, Result<DhcpGrant, DhcpError>> {
        let relay = Arc::clone(&self.dhcp);
        async move { relay.ask(query).await }.boxed()
    }

    fn hold_back(&self, gateway: GatewayId, ends: Endpoints, message: Vec<u8>) -> Option<Vec<u8>> {
        self.relays.hold_back(gateway, ends, message)
    }
}
