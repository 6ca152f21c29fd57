//! Path selection when our addresses or routes change (RFC 4555 §3.5, §3.6), or the current path
//! fails.
//!
//! A search for a working path has one time limit, however many paths it tries (RFC 7296 §2.4). It
//! spends the second half of that time on the addresses where it began.

use super::{
    super::{Effect, IkeEvent, context::EstablishedContext, tcp},
    PathCandidates, notifies,
    rebinding::Rebinding,
};
use crate::{
    policy::{Connection, EnableTcp},
    record::{CloseReason, Deadline, Path},
};
use evergate_model::{TcpEnd, Transport, UnixMillis};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

evergate_catalog::limits! {
    /// Unanswered transmissions before trying another path. A message or two may be lost.
    pub(in crate::sa) const UNANSWERED: u32 = 3;

    /// Failed paths remembered. Then they are tried again.
    const MAX_TRIED: usize = 64;

    /// Minimum interval between address updates triggered by ESP. Each is a commit, and an on-path
    /// attacker could trigger one per packet.
    const FOLLOW_AGAIN: Duration = Duration::from_secs(1);

    /// Time after an address update in which ESP from the former address counts as late. The peer
    /// may still answer a check there.
    const LATE_ESP: Duration = Duration::from_secs(10);
}

/// Roaming state local to the member that serves the SA.
#[derive(Debug, Default)]
pub(in crate::sa) struct Roaming {
    /// Our additional outer addresses to announce, once known.
    others: Option<Vec<IpAddr>>,
    /// Paths that have failed since the last success, in that order.
    tried: Vec<CandidatePath>,
    /// The path whose update the peer has just refused.
    refused: Option<CandidatePath>,
    /// The path search that began when the peer stopped answering.
    search: Option<Search>,
    /// The address pairs available at that time. If they change, all paths are tried again.
    pairs: Vec<(IpAddr, IpAddr)>,
    /// The source of the peer's newest ESP packet, if not yet applied.
    esp: Option<SocketAddr>,
    not_before: UnixMillis,
    /// The peer's address before the last update, and the time of that update.
    former: Option<(IpAddr, UnixMillis)>,
    pub(super) rebinding: Option<Rebinding>,
    /// The last source outside `remote_addrs` that was reported, and when.
    pub(super) refused_source: Option<(IpAddr, UnixMillis)>,
}

/// A search for a path on which the peer answers.
#[derive(Clone, Copy, Debug)]
struct Search {
    /// The peer's address when the search began.
    origin: IpAddr,
    /// The time after which no further path is tried.
    returns_at: UnixMillis,
    /// The time at which the peer counts as dead.
    ends_at: UnixMillis,
}

/// A candidate path to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CandidatePath {
    local: IpAddr,
    remote: IpAddr,
    transport: Transport,
}

impl CandidatePath {
    /// The candidate that `path` uses.
    fn of(path: &Path) -> Self {
        Self {
            local: path.local.ip(),
            remote: path.remote.ip(),
            transport: path.transport,
        }
    }

    /// All candidates for these pairs, in the order tried: UDP before TCP (RFC 9329 §7.1). A MOBIKE
    /// responder, or an SA whose connection was removed, keeps its transport.
    fn all(
        pairs: &[(IpAddr, IpAddr)],
        decides: bool,
        connection: Option<&Connection>,
        present: Transport,
    ) -> Vec<Self> {
        let tcp = Transport::Tcp(TcpEnd::Originator);
        let transports = match connection.filter(|_| decides).map(|c| c.enable_tcp) {
            None => vec![present],
            Some(EnableTcp::No) => vec![Transport::Udp],
            Some(EnableTcp::Fallback) => vec![Transport::Udp, tcp],
            Some(EnableTcp::Yes) => vec![tcp],
        };
        let by = |transport| {
            pairs.iter().map(move |&(local, remote)| Self {
                local,
                remote,
                transport,
            })
        };
        transports.into_iter().flat_map(by).collect()
    }
}

impl Roaming {
    /// Our additional addresses to announce, if known.
    pub(super) fn others(&self, path: &Path) -> Option<Vec<IpAddr>> {
        let used = path.local.ip();
        let others = self.others.as_ref()?;
        Some(others.iter().copied().filter(|a| *a != used).collect())
    }

    /// Clears the failed paths once one works.
    pub(in crate::sa) fn settled(&mut self) {
        self.tried.clear();
    }

    /// Ends the search, because the peer has answered somewhere.
    pub(in crate::sa) fn answered(&mut self) {
        self.search = None;
    }

    /// Notes that the peer has refused the update for this path.
    pub(super) fn was_refused(&mut self, path: &Path) {
        self.refused = Some(CandidatePath::of(path));
        // The peer is responding, and the next request has its own time limit.
        self.answered();
    }

    /// The time limit of the search that is under way.
    pub(in crate::sa) fn search_ends_at(&self) -> Option<UnixMillis> {
        self.search.map(|search| search.ends_at)
    }

    /// Notes the address pairs that are available. Their order depends on the path in use, so only
    /// a different set of pairs counts as a network change.
    fn note_pairs(&mut self, pairs: &[(IpAddr, IpAddr)]) {
        let are_same =
            self.pairs.len() == pairs.len() && pairs.iter().all(|pair| self.pairs.contains(pair));
        if !are_same && !self.pairs.is_empty() {
            self.tried.clear();
        }
        self.pairs = pairs.to_vec();
    }

    /// The path to use in place of `current`: one that has not failed, or else the fallback path.
    /// The fallback path leads to the address where the search began, over TCP if that is allowed.
    fn next_path(
        &self,
        all: &[CandidatePath],
        current: CandidatePath,
        now: UnixMillis,
    ) -> Option<CandidatePath> {
        let has_time = self.search.is_none_or(|search| now < search.returns_at);
        let may_explore = (has_time && self.tried.len() < MAX_TRIED) || !all.contains(&current);
        let is_fresh = |path: &&CandidatePath| **path != current && !self.tried.contains(path);
        let fresh = all.iter().find(is_fresh).filter(|_| may_explore);
        let first = self.tried.first();
        let origin = self
            .search
            .map(|s| s.origin)
            .or(first.map(|path| path.remote));
        let to_origin = all.iter().filter(|path| Some(path.remote) == origin);
        let rank = |path: &&CandidatePath| {
            let is_first = first.is_some_and(|first| first.local == path.local);
            (!path.transport.is_tcp(), !is_first, **path != current)
        };
        let next = fresh.or_else(|| to_origin.min_by_key(rank));
        next.copied().filter(|next| *next != current)
    }

    pub(super) fn esp_came_from(&mut self, remote: SocketAddr) {
        self.esp = Some(remote);
    }

    /// Notes an address update away from this path, which supersedes the pending ESP source.
    pub(super) fn leave(&mut self, path: &Path, now: UnixMillis) {
        self.esp = None;
        self.former = Some((path.remote.ip(), now));
    }

    /// Whether ESP from this address may have been sent before the last update.
    pub(super) fn is_late(&self, source: IpAddr, now: UnixMillis) -> bool {
        self.former
            .is_some_and(|(address, at)| address == source && now < at + LATE_ESP)
    }

    /// The time at which the pending ESP source may be applied.
    pub(in crate::sa) fn follow_at(&self) -> Option<UnixMillis> {
        self.esp.map(|_| self.not_before)
    }

    /// Takes the pending ESP source, if the rate limit allows.
    pub(super) fn follow(&mut self, now: UnixMillis) -> Option<SocketAddr> {
        if now < self.not_before {
            return None;
        }
        let remote = self.esp.take()?;
        self.not_before = now + FOLLOW_AGAIN;
        Some(remote)
    }
}

impl EstablishedContext<'_, '_> {
    /// Re-evaluates the path after a possible address or route change.
    pub(in crate::sa) fn roam(&mut self, mut candidates: PathCandidates) {
        let e = &self.record.phase;
        let (Some(mobike), None) = (&e.mobike, e.replaced_by) else {
            return;
        };
        let initiator = mobike.initiator;
        let path = self.record.path;
        let current = CandidatePath::of(&path);
        let connection = self.env.policy.connection(&self.record.connection);
        if let Some(connection) = connection {
            let nobody = if current.local.is_ipv4() {
                IpAddr::from([0; 4])
            } else {
                IpAddr::from([0; 16])
            };
            let all = notifies::others(&candidates.own, nobody, connection);
            self.runtime.roaming().others = Some(all);
        }
        candidates
            .pairs
            .retain(|(_, remote)| self.may_move_to(*remote));
        let now = self.env.now;
        let roaming = self.runtime.roaming();
        // The first pair has the source that the host's routes prefer.
        let preferred = |pairs: &[(IpAddr, IpAddr)]| {
            let to_peer = pairs.first().filter(|(_, to)| *to == current.remote);
            to_peer.map(|(from, _)| *from)
        };
        let rerouted = preferred(&roaming.pairs)
            .zip(preferred(&candidates.pairs))
            .is_some_and(|(before, after)| after != before && after != current.local);
        roaming.note_pairs(&candidates.pairs);
        let all = CandidatePath::all(&candidates.pairs, initiator, connection, path.transport);
        // The initiator keeps a path while it is usable, unless the routes have just come to prefer
        // another; the responder keeps it while it has the local address.
        let stays = match initiator {
            true => all.contains(&current) && !roaming.tried.contains(&current) && !rerouted,
            false => candidates.own.contains(&current.local),
        };
        let is_refused = roaming.refused.take() == Some(current);
        let Some(next) = roaming.next_path(&all, current, now).filter(|_| !stays) else {
            // The peer would answer liveness checks here, and send its ESP elsewhere indefinitely.
            if is_refused {
                self.end_ike(Deadline::after_delete(now, CloseReason::PeerSilent));
            }
            return;
        };
        // The peer's list leaves out the address in use, which must stay a candidate.
        if let Some(mobike) = self.mobike().filter(|_| next.remote != current.remote)
            && !mobike.peer_addresses.contains(&current.remote)
        {
            mobike.peer_addresses.insert(0, current.remote);
        }
        let (local, remote) = self.ends_of(next);
        self.move_to(local, remote, next.transport);
    }

    /// Whether `remote_addrs` lets us look for the peer at this address. A gateway that we were
    /// redirected to need not be in that list.
    pub(super) fn may_move_to(&self, remote: IpAddr) -> bool {
        let connection = self.env.policy.connection(&self.record.connection);
        remote == self.record.path.remote.ip()
            || self.record.redirect.trail.is_some()
            || connection.is_none_or(|c| c.covers_remote(remote))
    }

    /// The socket addresses for a candidate path.
    fn ends_of(&mut self, candidate: CandidatePath) -> (SocketAddr, SocketAddr) {
        let connection = self.env.policy.connection(&self.record.connection);
        if let (true, Some(connection)) = (candidate.transport.is_tcp(), connection) {
            return tcp::ends(connection, candidate.local, candidate.remote, self.env.rng);
        }
        let path = self.record.path;
        let remote_port = match path.remote.port() {
            _ if path.transport.is_tcp() => 4500,
            500 => 4500,
            port => port,
        };
        let local = SocketAddr::new(candidate.local, self.env.nat_port);
        (local, SocketAddr::new(candidate.remote, remote_port))
    }

    /// Moves the IKE SA to these addresses. The initiator then sends an update; the responder
    /// announces its addresses.
    pub(super) fn move_to(&mut self, local: SocketAddr, remote: SocketAddr, transport: Transport) {
        let before = self.record.children_path();
        self.runtime.roaming().leave(&before, self.env.now);
        self.record.path.transport = transport;
        self.record.path.local = local;
        self.record.path.remote = remote;
        self.invalidate_mobike_requests();
        let connection = self.env.policy.connection(&self.record.connection);
        let check = connection.is_none_or(|c: &Connection| c.return_routability);
        if let Some(mobike) = self.mobike() {
            mobike.pending_update = mobike.initiator;
            mobike.announced = None;
        }
        if check && !transport.is_tcp() && remote.ip() != before.remote.ip() {
            if let Some(mobike) = self.mobike() {
                mobike.children_path = Some(before);
            }
        } else {
            self.move_children();
        }
        self.retransmit_now();
        self.report(IkeEvent::Moved {
            local,
            remote,
            transport,
        });
        self.commit();
    }

    /// Marks the current path as failed and requests alternatives, if we are the initiator (RFC
    /// 4555 §3.5).
    pub(in crate::sa) fn find_paths(&mut self) {
        if !self.mobike().is_some_and(|m| m.initiator) {
            return;
        }
        let candidate = CandidatePath::of(&self.record.path);
        let now = self.env.now;
        let limit = self.env.policy.retransmit.total();
        let roaming = self.runtime.roaming();
        roaming.search.get_or_insert(Search {
            origin: candidate.remote,
            returns_at: now + limit / 2,
            ends_at: now + limit,
        });
        if roaming.tried.len() <= MAX_TRIED && !roaming.tried.contains(&candidate) {
            roaming.tried.push(candidate);
        }
        self.effects.push(Effect::FindPaths);
    }
}
