//! Redirect targets for a connection's peers (RFC 5685).

use super::{Connection, Policy};
use crate::wire::GatewayIdentity;
use evergate_model::{Endpoints, GatewayId};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Maximum number of connections that are searched for copies on behalf of an unauthenticated peer.
const MAX_COMPARED: usize = 8;

/// The policy that assigns a connection's new peers to a gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedirectPolicy {
    /// On the gateway that they connect to.
    #[default]
    No,
    /// On whichever gateway of this cluster evens out the load.
    Load,
    /// On this gateway of this cluster, while it takes peers.
    Gateway(GatewayId),
    /// At this address or host name, whose state we do not know.
    Outside(GatewayIdentity),
}

impl Policy {
    /// Whether the connections for these addresses differ in their redirect targets, so that the
    /// target is known only in IKE_AUTH.
    pub fn redirects_by_identity(&self, ends: Endpoints) -> bool {
        let mut all = self.distinct_candidates(ends.local, ends.remote);
        let first = all.next();
        first.is_some_and(|first| all.any(|other| other.redirect != first.redirect))
    }

    /// Whether some gateway may serve only a part of the connections for these addresses. A peer
    /// that is sent there before it is identified could be refused.
    pub fn serves_by_identity(&self, ends: Endpoints) -> bool {
        if self.gateways.len() < 2 {
            return false;
        }
        let mut all = self.candidates(ends.local, ends.remote);
        let Some(first) = all.next() else {
            return false;
        };
        let differs = |other: &Connection| {
            self.gateways.iter().any(|gateway| {
                let address = |c| self.address_for(gateway.id, c, ends.remote.ip());
                address(first) != address(other)
            })
        };
        let is_everywhere = |c: &Connection| {
            let mut outer = self.gateways.iter().flat_map(|g| &g.outer).map(IpNet::addr);
            outer.all(|a| a.is_ipv4() != ends.remote.is_ipv4() || c.covers(a, ends.remote.ip()))
        };
        let is_general = is_everywhere(first);
        let is_doubtful = |c: &&Connection| !is_general || c.local_addrs != first.local_addrs;
        let mut distinct = self.distinct_candidates(ends.local, ends.remote);
        let mut doubtful = all.filter(is_doubtful).enumerate();
        distinct.any(|c| is_doubtful(&c)) && doubtful.any(|(n, c)| n >= MAX_COMPARED || differs(c))
    }

    /// An outer address of a gateway that is of the peer's family, and has the peer's connection or
    /// a copy of it.
    pub fn address_for(
        &self,
        gateway: GatewayId,
        connection: &Connection,
        peer: IpAddr,
    ) -> Option<IpAddr> {
        let mut outer = self.gateway(gateway)?.outer.iter().map(IpNet::addr);
        outer.find(|ours| {
            let serves = |c: &Connection| c.covers(*ours, peer) && c.has_peers_of(connection);
            let copies = || {
                self.connections
                    .for_peer(peer, connection.remote_id.exact())
            };
            ours.is_ipv4() == peer.is_ipv4()
                && (connection.covers(*ours, peer) || copies().any(serves))
        })
    }
}

impl Connection {
    /// Whether the peers of another connection can authenticate for this one too, as where each
    /// gateway has a copy of a connection with a pool of its own.
    pub(crate) fn has_peers_of(&self, other: &Self) -> bool {
        (&self.remote_id, &self.local_id, &self.proposals, &self.auth)
            == (
                &other.remote_id,
                &other.local_id,
                &other.proposals,
                &other.auth,
            )
    }

    /// Whether we announce support for redirects. Not if a selector stands for the gateway's own
    /// address: a redirect must not change what is protected (RFC 5685 §3).
    pub(crate) fn accepts_redirects(&self) -> bool {
        let mut selectors = self.children.iter().flat_map(|child| &child.remote_ts);
        self.follow_redirects && selectors.all(|ts| !ts.resolve(&[]).is_empty())
    }
}
