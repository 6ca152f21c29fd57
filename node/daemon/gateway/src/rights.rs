//! Gives each Child SA the rights of its principal, from its installation on (invariant 14).
//!
//! Every member follows the SAs of all gateways, because it has their Child SAs preinstalled, and
//! because a rate is divided among the members that serve it. A commit costs only as much as the
//! SAs and the users that it changes.

use crate::service::ServiceParts;
use evergate_ike::{policy::Bucket, record::Record};
use evergate_model::{
    GatewayId, SaId, ShortList, UnixMillis,
    rights::{Policer, Rights},
};
use evergate_state::{PeerAttributes, RuleChange, RuleCompiler, State};
use evergate_sync::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The number of SAs that are read at once. Nothing is applied or installed meanwhile.
const PIECE: usize = 256;

/// Those who share a rate, and that rate in bytes per second.
type RateKey = (Bucket, u64);

/// The rights of the SAs to which access rules apply.
#[derive(Default)]
pub struct RightsTracker(Mutex<Tracker>);

#[derive(Default)]
struct Tracker {
    compiler: RuleCompiler,
    /// Whether a connection has access rules.
    has_rules: bool,
    /// The cursors for IKE SAs and for users; `None` if all SAs must be read.
    seen: Option<(u64, u64)>,
    owners: BTreeMap<GatewayId, String>,
    peers: BTreeMap<SaId, Peer>,
    /// The SAs of `peers` by the users whose changes concern them.
    by_user: BTreeSet<(String, SaId)>,
    /// The SAs of `peers` by the time at which their rights may change without a commit.
    by_time: BTreeSet<(UnixMillis, SaId)>,
    shared_rates: BTreeMap<RateKey, SharedRate>,
    /// The SAs that must be read again.
    due: BTreeSet<SaId>,
}

/// An IKE SA that has Child SAs, and access rules.
struct Peer {
    gateway: GatewayId,
    spis: ShortList<u32>,
    user: String,
    until: Option<UnixMillis>,
    shared_rate: Option<RateKey>,
    rights: Arc<Rights>,
}

/// The SAs that share a rate.
struct SharedRate {
    /// Has this member's part of the rate.
    policer: Arc<Policer>,
    sas: BTreeMap<GatewayId, BTreeSet<SaId>>,
}

/// What the state says about an IKE SA.
struct Facts {
    gateway: GatewayId,
    spis: ShortList<u32>,
    decision: AccessDecision,
}

enum AccessDecision {
    /// The connection has no access rules, or the SA has no Child SA.
    Unruled,
    /// The client's connection is gone. The SA ends soon, or gets another.
    Orphaned,
    Ruled(PeerAttributes, Option<UnixMillis>, Option<RateKey>),
}

impl Facts {
    fn of(state: &State, record: &Record, now: UnixMillis) -> Self {
        let is_orphaned = || {
            !record.peer_vips().is_empty()
                && state.policy().connection(&record.connection).is_none()
        };
        let decision = match state.access_of(record, now) {
            _ if record.children().is_empty() => AccessDecision::Unruled,
            None if is_orphaned() => AccessDecision::Orphaned,
            None => AccessDecision::Unruled,
            Some(access) => {
                let principal = &access.attributes.principal;
                let shared_rate = access
                    .quota
                    .and_then(|q| Some((q.bucket(principal), q.rate? / 8)));
                AccessDecision::Ruled(access.attributes, access.until, shared_rate)
            }
        };
        Self {
            gateway: record.gateway,
            spis: record.children().iter().map(|c| c.spi_in).collect(),
            decision,
        }
    }
}

impl RightsTracker {
    /// Calls `install` with the present rights of a Child SA. No change can come between the two.
    pub(crate) fn with<T>(
        &self,
        parts: &ServiceParts,
        spi_in: u32,
        install: impl FnOnce(Option<Arc<Rights>>) -> T,
    ) -> T {
        let mut tracker = self.0.lock();
        let id = parts.log.read(|state| state.spi_owner(spi_in));
        let facts = tracker.read(parts, id.as_slice());
        let is_gone = facts.iter().all(Option::is_none);
        tracker.update(parts, id.into_iter().zip(facts));
        let peer = id.and_then(|id| tracker.peers.get(&id));
        let nothing = || (is_gone && tracker.has_rules).then(Arc::default);
        let rights = peer.map(|peer| Arc::clone(&peer.rights)).or_else(nothing);
        install(rights)
    }

    /// Whether any Child SA has rights, or may get them.
    pub fn is_needed(&self, parts: &ServiceParts) -> bool {
        let mut tracker = self.0.lock();
        tracker.read(parts, &[]);
        tracker.has_rules || !tracker.peers.is_empty()
    }

    /// Gives the data plane all rights that have changed. Returns the next time at which some may
    /// change without a commit.
    pub fn follow(&self, parts: &ServiceParts) -> Option<UnixMillis> {
        let now = parts.local.clock.now();
        let mut tracker = self.0.lock();
        parts.log.read(|state| tracker.catch_up(state, now));
        while !tracker.due.is_empty() {
            let due = std::iter::from_fn(|| tracker.due.pop_first());
            let ids = Vec::from_iter(due.take(PIECE));
            let facts = tracker.read(parts, &ids);
            tracker.update(parts, ids.into_iter().zip(facts));
            drop(tracker);
            std::thread::yield_now();
            tracker = self.0.lock();
        }
        tracker.by_time.first().map(|(at, _)| *at)
    }

    /// The rights in force for the Child SAs of an IKE SA; `None` if they are not restricted.
    pub fn of(&self, sa: SaId) -> Option<Arc<Rights>> {
        Some(Arc::clone(&self.0.lock().peers.get(&sa)?.rights))
    }

    /// The IKE SAs whose Child SAs have rights.
    pub fn ruled(&self) -> Vec<SaId> {
        self.0.lock().peers.keys().copied().collect()
    }
}

impl Tracker {
    fn follow_rules(&mut self, state: &State, now: UnixMillis) {
        let Some(change) = self.compiler.follow(state, now) else {
            return;
        };
        let had_rules = std::mem::replace(&mut self.has_rules, state.policy().has_access_rules());
        match change {
            // Without rules, nobody takes the SAs that are due.
            RuleChange::Connections(names) if had_rules && self.has_rules => {
                let records = names.iter().flat_map(|name| state.sas_for(name));
                self.due.extend(records.map(|record| record.id));
            }
            _ => self.seen = None,
        }
    }

    /// Notes the SAs that must be read again.
    fn catch_up(&mut self, state: &State, now: UnixMillis) {
        self.follow_rules(state, now);
        let seen = self.seen.replace((state.changes(), state.access_changes()));
        match seen.and_then(|(sas, _)| state.changed_since(sas)) {
            Some(changed) => self.due.extend(changed),
            None => {
                self.due.extend(state.sas().map(|record| record.id));
                self.due.extend(self.peers.keys());
            }
        }
        match seen.and_then(|(_, users)| state.access_changed_since(users)) {
            Some(users) => {
                let all_of =
                    |user: &String| (user.clone(), SaId(0))..=(user.clone(), SaId(u64::MAX));
                let sas = users.flat_map(|user| self.by_user.range(all_of(user)));
                self.due.extend(sas.map(|(_, id)| *id));
            }
            None => self.due.extend(self.peers.keys()),
        }
        let timed = self.by_time.range(..=(now, SaId(u64::MAX)));
        self.due.extend(timed.map(|(_, id)| *id));
        let owners = || {
            let all = state.gateways();
            all.filter_map(|(id, gateway)| Some((id, &gateway.owner.as_ref()?.member)))
        };
        if !owners().eq(self.owners.iter().map(|(id, member)| (*id, member))) {
            self.owners = owners().map(|(id, member)| (id, member.clone())).collect();
            for (key, shared_rate) in &mut self.shared_rates {
                shared_rate.divide(key.1, &self.owners, &mut self.due);
            }
        }
    }

    /// The facts of these IKE SAs, under the rules that the compiler has afterwards.
    fn read(&mut self, parts: &ServiceParts, ids: &[SaId]) -> Vec<Option<Facts>> {
        let now = parts.local.clock.now();
        parts.log.read(|state| {
            self.follow_rules(state, now);
            let of = |id: &SaId| Some(Facts::of(state, state.sa(*id)?, now));
            ids.iter().map(of).collect()
        })
    }

    /// Takes the facts of some IKE SAs, and tells the data plane what they change. A Child SA that
    /// has left its record keeps its rights to the end of its grace.
    fn update(
        &mut self,
        parts: &ServiceParts,
        all: impl IntoIterator<Item = (SaId, Option<Facts>)>,
    ) {
        let mut changes = Vec::new();
        for (id, facts) in all {
            let before = self.peers.remove(&id);
            if let Some(before) = &before {
                self.by_user.remove(&(before.user.clone(), id));
                before.until.map(|at| self.by_time.remove(&(at, id)));
            }
            let spis = facts.as_ref().map(|f| f.spis.clone()).unwrap_or_default();
            let now = facts.and_then(|facts| {
                let is_installed = || spis.iter().any(|spi| parts.plane.stats(*spi).is_some());
                self.peer(id, facts, before.as_ref(), is_installed)
            });
            let rights = now.as_ref().map(|peer| &peer.rights);
            let is_same = before.as_ref().zip(rights).is_some_and(|(before, rights)| {
                Arc::ptr_eq(&before.rights, rights) && before.spis == spis
            });
            if !is_same && (self.has_rules || before.is_some() || now.is_some()) {
                changes.extend(spis.iter().map(|spi_in| (*spi_in, rights.cloned())));
            }
            let place = |peer: &Peer| (peer.shared_rate.clone(), peer.gateway);
            if let Some((Some(key), gateway)) = before.as_ref().map(place)
                && before.as_ref().map(place) != now.as_ref().map(place)
            {
                self.leave(&key, gateway, id);
            }
            self.peers.extend(now.map(|peer| (id, peer)));
        }
        if !changes.is_empty() {
            parts.plane.set_rights(&changes);
        }
    }

    /// Enters an SA into the indexes, if access rules apply to it. An orphan keeps what it had,
    /// which is nothing if this member does not have it installed.
    fn peer(
        &mut self,
        id: SaId,
        facts: Facts,
        before: Option<&Peer>,
        is_installed: impl Fn() -> bool,
    ) -> Option<Peer> {
        let (attributes, until, shared_rate) = match facts.decision {
            AccessDecision::Ruled(attributes, until, shared_rate) => {
                (attributes, until, shared_rate)
            }
            AccessDecision::Orphaned if before.is_some() || !is_installed() => {
                return Some(Peer {
                    gateway: facts.gateway,
                    spis: facts.spis,
                    user: String::new(),
                    until: None,
                    shared_rate: None,
                    rights: before.map(|b| Arc::clone(&b.rights)).unwrap_or_default(),
                });
            }
            AccessDecision::Orphaned | AccessDecision::Unruled => return None,
        };
        let user = attributes.principal.namesake();
        self.by_user.insert((user.clone(), id));
        self.by_time.extend(until.map(|at| (at, id)));
        let rights = Rights {
            policer: shared_rate
                .as_ref()
                .map(|key| self.join(key, facts.gateway, id)),
            ..self.compiler.rights(&attributes)
        };
        let same = before
            .map(|peer| &peer.rights)
            .filter(|r| r.is_same(&rights));
        Some(Peer {
            gateway: facts.gateway,
            spis: facts.spis,
            user,
            until,
            shared_rate,
            rights: same.cloned().unwrap_or_else(|| Arc::new(rights)),
        })
    }

    fn join(&mut self, key: &RateKey, gateway: GatewayId, id: SaId) -> Arc<Policer> {
        let shared_rate = self
            .shared_rates
            .entry(key.clone())
            .or_insert_with(|| SharedRate {
                policer: Arc::new(Policer::new(key.1)),
                sas: BTreeMap::new(),
            });
        shared_rate.sas.entry(gateway).or_default().insert(id);
        shared_rate.divide(key.1, &self.owners, &mut self.due);
        Arc::clone(&shared_rate.policer)
    }

    fn leave(&mut self, key: &RateKey, gateway: GatewayId, id: SaId) {
        let Some(shared_rate) = self.shared_rates.get_mut(key) else {
            return;
        };
        shared_rate.sas.get_mut(&gateway).map(|sas| sas.remove(&id));
        shared_rate.sas.retain(|_, sas| !sas.is_empty());
        shared_rate.divide(key.1, &self.owners, &mut self.due);
        if shared_rate.sas.is_empty() {
            self.shared_rates.remove(key);
        }
    }
}

impl SharedRate {
    /// Divides the rate among the members that serve its SAs. If the part changes, those
    /// SAs are `due` for the new policer.
    fn divide(
        &mut self,
        rate: u64,
        owners: &BTreeMap<GatewayId, String>,
        due: &mut BTreeSet<SaId>,
    ) {
        let members = BTreeSet::from_iter(self.sas.keys().filter_map(|g| owners.get(g)));
        let policer = Policer::new(rate / members.len().max(1) as u64);
        if policer.rate() != self.policer.rate() {
            self.policer = Arc::new(policer);
            due.extend(self.sas.values().flatten());
        }
    }
}
