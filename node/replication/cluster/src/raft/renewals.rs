//! Lease requests that are carried by the stream of lease heartbeats.
//!
//! A voter adds its request to the answer to a lease heartbeat, and the leader replies at once. A
//! renewal then costs one message instead of a call. Only the transport differs: the request is
//! made just before it is sent, and the leader passes it to the handler of all lease requests.
//!
//! Nothing depends on this transport. A refusal is not sent back, and a member that gets no grant
//! calls [`Cluster::renew_leases`].

use super::{
    Cluster,
    lease_heartbeat::{LeaseHeartbeat, LeaseHeartbeatAnswer, LeaseHeartbeats},
    meta::vote_parts,
    transport::Services,
    types::{NodeId, RaftNode, is_arbiter},
};
use bytes::Bytes;
use evergate_model::wire::Added;
use futures::FutureExt;
use serde::{Deserialize, Serialize};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// Makes a lease request if one is due, and returns it with the receiver of the leader's reply.
/// Receives the leader, its term, and the interval between its lease heartbeats.
pub type RenewalSource =
    Arc<dyn Fn(&RaftNode, u64, Duration) -> Option<(Bytes, GrantHandler)> + Send + Sync>;

/// Receives the leader's reply to one request. It is not called if the leader refuses.
pub type GrantHandler = Box<dyn FnOnce(Bytes) + Send>;

/// A leader's message on the stream of lease heartbeats.
pub(crate) type LeaderMessage = (LeaseHeartbeat, Added<Attachment>);

/// A voter's message: the answer if the voter holds its vote, and a lease request.
pub(crate) type VoterMessage = (Option<LeaseHeartbeatAnswer>, Added<Vec<u8>>);

/// A leader's addition to a lease heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Attachment {
    /// The answer may carry a lease request. The next offer follows after this time.
    Offer(Duration),
    /// The reply to the request in the last answer. The message is not answered, and does not count
    /// as a lease heartbeat.
    Grant(Vec<u8>),
}

impl Cluster {
    /// Sets the source of the lease requests that answers to lease heartbeats carry. The source and
    /// its [`GrantHandler`] run on the thread of lease heartbeats, so they must not block.
    pub fn on_lease_heartbeat(&self, source: RenewalSource) {
        self.0.services.renewals.set(source);
    }

    /// Returns the reply to a request that a voter's answer has carried, unless the request is
    /// refused or would delay the next lease heartbeat.
    pub(super) fn grant_carried(
        &self,
        id: NodeId,
        name: &str,
        request: Vec<u8>,
    ) -> Option<Attachment> {
        self.0.peers.as_ref()?.ensure_confirmed(name).ok()?;
        let handler = self.0.services.leases.get().filter(|_| !is_arbiter(id))?;
        let reply = handler(name.to_owned(), request.into()).now_or_never()?;
        Some(Attachment::Grant(reply.ok()?.to_vec()))
    }
}

/// A voter's end of a stream of lease heartbeats.
pub(crate) struct VoterEnd {
    lease_heartbeats: LeaseHeartbeats,
    services: Services,
    leader: RaftNode,
    /// The handler for the reply to the request in the last answer.
    awaited: Option<GrantHandler>,
}

impl VoterEnd {
    /// `leader` is the authenticated member at the other end.
    pub(crate) fn new(
        lease_heartbeats: &LeaseHeartbeats,
        services: &Services,
        leader: RaftNode,
    ) -> Self {
        Self {
            lease_heartbeats: lease_heartbeats.clone(),
            services: services.clone(),
            leader,
            awaited: None,
        }
    }

    /// Handles a message, and returns the answer if the leader waits for one.
    pub(crate) fn handle(&mut self, message: LeaderMessage) -> Option<VoterMessage> {
        let (lease_heartbeat, Added(attachment)) = message;
        let awaited = self.awaited.take();
        let offer = match attachment {
            Some(Attachment::Grant(reply)) => {
                if let Some(handler) = awaited {
                    handler(reply.into());
                }
                return None;
            }
            Some(Attachment::Offer(interval)) => Some(interval),
            None => None,
        };
        let answer = self
            .lease_heartbeats
            .answer(lease_heartbeat, &self.leader.address);
        let (term, ..) = vote_parts(&lease_heartbeat.vote);
        let offer = offer.filter(|_| answer.is_some());
        let request = offer.and_then(|interval| self.request(term, interval));
        Some((answer, Added(request)))
    }

    /// Takes a request from the source. A member makes its own calls instead if they do more: they
    /// overlap on the way to a distant leader, they show which of several paths work, and they fail
    /// if the member cannot connect to the leader, as its proposals then do.
    fn request(&mut self, term: u64, interval: Duration) -> Option<Vec<u8>> {
        let paths = self.lease_heartbeats.measurements().paths();
        let is_near = paths.is_near(&self.leader.address, interval / 4, Instant::now());
        drop(paths);
        let source = self.services.renewals.get().filter(|_| is_near)?;
        let (request, handler) = source(&self.leader, term, interval)?;
        self.awaited = Some(handler);
        Some(request.to_vec())
    }
}
