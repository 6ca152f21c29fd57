//! Where a connection's peers are redirected to (RFC 5685).

use super::{Connection, Policy};
use crate::wire::GatewayIdentity;
use evergate_model::{Endpoints, GatewayId};
use serde::{Deserialize, Serialize};

/// Where the new peers of a connection belong.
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
    /// Whether the connections for these addresses differ in where their peers belong, so that only
    /// IKE_AUTH can tell.
    pub fn redirects_by_identity(&self, ends: Endpoints) -> bool {
        let mut all = self.candidates(ends.local, ends.remote);
        let first = all.next();
        first.is_some_and(|first| all.any(|other| other.redirect != first.redirect))
    }
}

impl Connection {
    /// Whether the peers of another connection can authenticate for this one too, as where each
    /// gateway has a copy of a connection with a pool of its own.
    pub fn has_peers_of(&self, other: &Self) -> bool {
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
