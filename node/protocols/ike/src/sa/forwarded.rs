//! SAs of a gateway behind a load balancer ([`ForwardedPorts`](crate::policy::ForwardedPorts)).

use super::{SaCommand, context::EstablishedContext};
use crate::record::RequestKind;
use std::{net::SocketAddr, time::Duration};

/// Maximum time that an SA without lifetimes waits for a peer that cannot be reached.
const MAX_UNREACHABLE: Duration = Duration::from_secs(24 * 3600);

impl EstablishedContext<'_, '_> {
    /// Whether a load balancer forwards this SA's datagrams.
    pub(super) fn is_forwarded(&self) -> bool {
        self.env.policy.is_forwarded(self.record.gateway)
    }

    /// Whether we pretend to be behind a NAT, so that ESP is encapsulated in UDP.
    pub(super) fn forces_encapsulation(&self) -> bool {
        let connection = self.env.policy.connection(&self.record.connection);
        connection.is_some_and(|c| c.encap) || self.is_forwarded()
    }

    /// Whether a request from `remote` may have got its new source from the balancer. Even a MOBIKE
    /// peer does not announce such a change, because it cannot see it.
    pub(super) fn is_remapped(&self, local: SocketAddr, remote: SocketAddr) -> bool {
        let path = self.record.path;
        let connection = self.env.policy.connection(&self.record.connection);
        self.is_forwarded()
            && local == path.local
            && remote != path.remote
            && connection.is_none_or(|c| c.covers(local.ip(), remote.ip()))
    }

    /// Whether our requests are unanswered only because the load balancer cannot deliver them until
    /// the peer sends something. Without the takeover an idle peer would have answered, so these
    /// requests must not close the SA (invariant 10), unless the SA has expired or is to be deleted
    /// anyway.
    pub(super) fn waits_for_peer(&self) -> bool {
        let runtime = &*self.runtime;
        let now = self.env.now;
        let is_delete = |task: &RequestKind| *task == RequestKind::DeleteIke;
        let is_ending = self.record.phase.has_expired(now)
            || self.record.phase.replaced_by.is_some()
            || self.record.outbound.tasks().any(is_delete)
            || runtime.commands.waiting.contains(&SaCommand::Delete)
            || self.record.phase.deadline.is_some();
        runtime.unreachable && !is_ending && now < runtime.heard + MAX_UNREACHABLE
    }
}
