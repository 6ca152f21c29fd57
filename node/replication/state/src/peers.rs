//! IKE SA uniqueness: which of a peer's SAs are displaced when it authenticates again. Decided in
//! log order, so that no two workers or members can disagree.

use crate::{
    apply::RecordBatch,
    command::{Outcome, Refusal},
    endings::SaKey,
    index::{digest, found},
    state::State,
};
use evergate_ike::{
    identity::Identity,
    policy::{AddressTerms, RedirectPolicy, Unique},
    record::{AnyPhase, Device, Phase, Record, RedirectSupport, Role},
    sa::Displaced,
};
use evergate_model::{GatewayId, SaId};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

/// The established SAs by a digest of their two identities.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerIndex(BTreeSet<(u64, SaId)>);

impl PeerIndex {
    /// Candidate SAs between two identities (ours first), ordered by ID.
    fn candidates(&self, local: &Identity, remote: &Identity) -> impl Iterator<Item = SaId> {
        found(&self.0, digest(&(local, remote)))
    }

    pub(crate) fn add(&mut self, identities: (&Identity, &Identity), sa: SaId) {
        self.0.insert((digest(&identities), sa));
    }

    pub(crate) fn remove(&mut self, identities: (&Identity, &Identity), sa: SaId) {
        self.0.remove(&(digest(&identities), sa));
    }
}

/// Whether the peer of `old` appears to be reauthenticating, judging by its address and port. Two
/// hosts behind one NAT have different ports.
fn is_reauthentication(old: &Record, new: &Record) -> bool {
    new.role == Role::Responder && old.path.remote == new.path.remote
}

/// Whether two SAs of one identity are from different devices of a user.
fn is_other_device(one: &Record, other: &Record) -> bool {
    !one.device().is_same(other.device())
}

impl State {
    /// The established SAs between these identities (ours first) across all gateways, ordered by
    /// ID.
    pub fn between(&self, local: &Identity, remote: &Identity) -> impl Iterator<Item = SaId> {
        let found = self.index.peers.candidates(local, remote);
        found.filter(move |id| {
            self.sa(*id)
                .is_some_and(|r| r.identities() == Some((local, remote)))
        })
    }

    /// Whether an older IKE SA of the same peer has a Child SA for the same traffic as this record,
    /// as when the peer has lost its state and does not report that.
    pub fn has_older_twin(&self, new: &Record) -> bool {
        /// Thousands of peers may share an identity.
        const LOOKED_AT: usize = 32;
        let (Some((local, remote)), Some(child)) = (new.identities(), new.children().first())
        else {
            return false;
        };
        let others = self
            .between(local, remote)
            .filter(|id| *id != new.id)
            .take(LOOKED_AT);
        let older = others
            .filter_map(|id| self.sa(id))
            .filter(|r| r.created <= new.created);
        older
            .flat_map(|old| old.children())
            .any(|old| old.remote_ts == child.remote_ts && old.local_ts == child.local_ts)
    }

    /// Whether two connections authenticate their peers with the same trust settings. If not, the
    /// same identity may denote different peers.
    pub fn same_trust(&self, one: &str, other: &str) -> bool {
        let both = || {
            self.policy()
                .connection(one)
                .zip(self.policy().connection(other))
        };
        one == other || both().is_some_and(|(one, other)| one.has_trust_of(other))
    }

    /// Whether a peer with the same identity but different trust settings holds an address that
    /// this SA would take over: a requested one, or any of the identity's.
    pub fn has_identity_conflict(
        &self,
        sa: SaId,
        connection: &str,
        identity: &Identity,
        named: &[IpAddr],
    ) -> bool {
        let mut holders = self.body.leases.holders_of(identity, named);
        holders.any(|holder| {
            let record = self.sa(holder).filter(|_| holder != sa);
            record.is_some_and(|r| !self.same_trust(&r.connection, connection))
        })
    }

    /// The SAs of an identity that hold addresses, among them the `named` ones, and that are of the
    /// same device as the `new` SA.
    pub(crate) fn tunnels_of_device(
        &self,
        new: Option<&Record>,
        identity: &Identity,
        terms: &AddressTerms,
        named: &[IpAddr],
    ) -> Vec<SaId> {
        let is_same = |old: &Record| {
            let source = new.unwrap_or(old).path.remote;
            let claimed = terms.device.as_ref();
            old.device().is_same(Device { claimed, source })
        };
        let holders = self.body.leases.holders_of(identity, named);
        let own = holders.filter(|sa| self.sa(*sa).is_some_and(|old| is_same(old)));
        own.collect()
    }

    /// The address that an SA asks for. If the SA has followed a redirect and names no address,
    /// this is the address of the tunnel that it replaces: an SA in `own`, from the same host, that
    /// we redirected.
    pub(crate) fn address_before_redirect(&self, sa: SaId, own: &[SaId], wanted: IpAddr) -> IpAddr {
        let has_followed = |r: &&Arc<Record>| r.redirect.support == RedirectSupport::Redirected;
        let Some(new) = self
            .sa(sa)
            .filter(has_followed)
            .filter(|_| wanted.is_unspecified())
        else {
            return wanted;
        };
        let mut left: Vec<_> = own.iter().filter_map(|id| self.sa(*id)).collect();
        left.retain(|r| r.redirect.sent().is_some() && r.path.remote.ip() == new.path.remote.ip());
        left.sort_by_key(|old| old.path.remote != new.path.remote);
        let addresses = left.iter().flat_map(|old| old.peer_vips()).copied();
        // Peers may share identity and host, and each address has one successor.
        let has_successor = |a: &IpAddr| {
            self.lease_of(*a)
                .is_some_and(|l| l.pending().is_some() || l.holders().count() > 1)
        };
        let mut free = addresses.filter(|a| a.is_ipv4() == wanted.is_ipv4() && !has_successor(a));
        free.next().unwrap_or(wanted)
    }

    /// The SAs that a batch displaces, and how.
    pub(crate) fn check_unique(
        &self,
        batch: &RecordBatch<'_>,
    ) -> Result<BTreeMap<SaId, Displaced>, Refusal> {
        let mut displaced = BTreeMap::new();
        for record in batch.values() {
            if self.authenticates(record) {
                displaced.extend(self.displaced_by(record, batch)?);
                displaced.extend(self.surplus_devices(record, batch, &displaced));
            }
        }
        Ok(displaced)
    }

    /// Whether this record completes authentication. A rekey does not count.
    fn authenticates(&self, record: &Record) -> bool {
        let before = self.sa(record.id).map(|r| &r.phase);
        matches!(before, Some(Phase::HalfOpen(_) | Phase::AuthSent(_)))
            && matches!(record.phase, Phase::Established(_))
    }

    /// Whether a new SA displaces its peer's SA at another gateway. It does if we chose the gateway
    /// of either SA, because the peer then sees the two gateways as one.
    fn reaches_across(&self, new: &Record, old: &Record, unique: Unique) -> bool {
        let (Some(fresh), Some(stale)) = (new.phase.established(), old.phase.established()) else {
            return false;
        };
        // A peer that we redirected deletes the old SA itself, if it can use the new SA.
        let replaces = unique == Unique::Replace && old.redirect.sent().is_none();
        (fresh.initial_contact || replaces)
            && !(fresh.initiated || stale.initiated)
            && (self.is_placed(new) || self.is_placed(old))
    }

    /// Whether we chose the gateway of an SA.
    fn is_placed(&self, record: &Record) -> bool {
        let connection = self.policy().connection(&record.connection);
        record.redirect.support == RedirectSupport::Redirected
            || connection.is_some_and(|c| c.redirect == RedirectPolicy::Load)
    }

    /// The SAs of an identity that hold addresses at other gateways, and that a new SA at this
    /// gateway cannot displace. The new SA must not share their addresses. Siblings count as one
    /// gateway.
    pub(crate) fn tunnels_beyond_reach(
        &self,
        (gateway, new): (GatewayId, Option<&Record>),
        identity: &Identity,
        named: &[IpAddr],
    ) -> Vec<SaId> {
        let is_beyond = |old: &Record| {
            !self.policy().are_siblings(old.gateway, gateway)
                && !self.is_placed(old)
                && !new.is_some_and(|new| self.is_placed(new))
        };
        let holders = self.body.leases.holders_of(identity, named);
        holders
            .filter(|sa| self.sa(*sa).is_some_and(|old| is_beyond(old)))
            .collect()
    }

    fn displaced_by(
        &self,
        record: &Record,
        batch: &RecordBatch<'_>,
    ) -> Result<Vec<(SaId, Displaced)>, Refusal> {
        let (Some((local, remote)), Phase::Established(e)) = (record.identities(), &record.phase)
        else {
            return Ok(Vec::new());
        };
        let unique = self
            .policy()
            .connection(&record.connection)
            .map_or(Unique::Never, |c| c.unique);
        // Thousands of peers may share an identity then, so do not look at their SAs.
        if unique == Unique::Never {
            return Ok(Vec::new());
        }
        let resumed = self.resumed_by(record).map(|session| session.sa);
        // Skip an SA that we are replacing ourselves: its successor notifies it once complete.
        let succeeds = record.succeeds.as_ref().map(|s| s.old);
        let others: Vec<&Record> = self
            .between(local, remote)
            .filter(|id| !batch.contains_key(id) && ![succeeds, resumed].contains(&Some(*id)))
            .filter_map(|id| self.sa(id).map(AsRef::as_ref))
            .filter(|r| {
                self.policy().are_siblings(r.gateway, record.gateway)
                    || self.reaches_across(record, r, unique)
            })
            .filter(|r| self.same_trust(&r.connection, &record.connection))
            .collect();
        // The peer cannot have forgotten an SA that authenticated after this one started. So when
        // two SAs are set up concurrently, a late INITIAL_CONTACT does not delete the other
        // (RFC 7296 §2.4). Nor does INITIAL_CONTACT from one of a user's devices affect another
        // device.
        let known = |r: &Record| match &r.phase {
            _ if is_other_device(r, record) => true,
            Phase::Established(other) => {
                other.resumed.unwrap_or(other.authenticated) > record.created
            }
            _ => false,
        };
        let forgotten = e.initial_contact;
        let is_rival = |r: &&Record| is_other_device(r, record) && !self.is_ending(r.id);
        let displaced = match unique {
            Unique::Never => Vec::new(),
            Unique::No if !forgotten => Vec::new(),
            Unique::Keep if !forgotten || others.iter().any(is_rival) => {
                let kept = |r: &&&Record| !self.is_ending(r.id) && !is_reauthentication(r, record);
                if let (Some(kept), Role::Responder) = (others.iter().find(kept), record.role) {
                    return Err(Refusal::NotUnique(kept.id));
                }
                let again = others.iter().filter(|r| is_reauthentication(r, record));
                again.map(|r| (r.id, Displaced::DeleteLater)).collect()
            }
            Unique::No | Unique::Keep => {
                let forgotten = others.iter().filter(|r| !known(r));
                forgotten.map(|r| (r.id, Displaced::Forgotten)).collect()
            }
            Unique::Replace => {
                let how = |r: &Record| match forgotten && !known(r) {
                    true => Displaced::Forgotten,
                    false if r.path.remote.ip() == record.path.remote.ip() => {
                        Displaced::DeleteLater
                    }
                    false => Displaced::DeleteNow,
                };
                others.iter().map(|r| (r.id, how(r))).collect()
            }
        };
        Ok(displaced)
    }

    /// Sets the deadlines of the displaced SAs that still exist.
    pub(crate) fn displace(&mut self, displaced: BTreeMap<SaId, Displaced>) -> Outcome {
        let now = self.clock();
        let ids: Vec<SaId> = displaced
            .into_iter()
            .filter(|(id, how)| self.end(SaKey::Ike(*id), how.deadline(now)))
            .map(|(id, _)| id)
            .collect();
        if ids.is_empty() {
            Outcome::Applied
        } else {
            Outcome::Displaced(ids)
        }
    }
}
