//! Tracks the prefixes the data plane protects: those in the policy, whether or not a Child SA is
//! up, plus those negotiated by existing Child SAs of peers at addresses outside the policy. Every
//! member protects these prefixes, whichever member serves the SAs, because packets for a peer may
//! be routed through any member.
//!
//! A child protects its remote networks as a whole, whatever else its selectors name, unless it
//! lets other traffic pass. It then has rules in place of prefixes.

mod rules;

use crate::log::ReplicatedLog;
use evergate_catalog::log;
use evergate_dataplane::{DataPlane, PlaneError};
use evergate_host::{interfaces::InterfaceSpec, protection::ProtectedPrefix};
use evergate_ike::{
    policy::{Policy, TunnelInterface},
    protected_prefixes::ProtectedPrefixes,
    record::{ChildRecord, Record},
};
use evergate_model::{SaId, selector::TrafficSelector};
use evergate_state::State;
use evergate_sync::Mutex;
use ipnet::IpNet;
use rules::RuleTracker;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

/// The protected prefixes and their origins.
#[derive(Debug, Default)]
pub struct PrefixTracker {
    inner: Mutex<TrackerState>,
}

#[derive(Debug, Default)]
struct TrackerState {
    /// Prefixes from the policy.
    policy: ProtectedPrefixes,
    rules: RuleTracker,
    /// Host prefixes of members. Never protected, as that would break the cluster.
    members: BTreeSet<IpNet>,
    /// Prefixes of Child SAs in the local data plane, each with our SPI.
    children: BTreeSet<(u32, IpNet)>,
    /// The [`needs`] of IKE SAs anywhere in the cluster.
    cluster: HashMap<SaId, Vec<IpNet>>,
    /// The fixed addresses that are reserved for particular peers, and the state's digest of them.
    fixed: (u64, BTreeSet<IpNet>),
    /// The tunnel interfaces of the policy.
    interfaces: Vec<InterfaceSpec>,
    /// Number of IKE SA changes processed.
    seen: u64,
    /// Whether a policy was set. Until then, a previous process's protection stays in place.
    begun: bool,
    /// Whether the data plane has accepted the last policy, so that the next can be a difference.
    is_applied: bool,
    /// Reference count per prefix, whether or not the policy covers it.
    held: BTreeMap<IpNet, u32>,
}

/// IKE SAs, and their records if they are still there.
type Records = Vec<(SaId, Option<Arc<Record>>)>;

/// IKE SAs with the remote prefixes of their Child SAs.
type Needs = Vec<(SaId, BTreeSet<IpNet>)>;

impl PrefixTracker {
    /// Replaces the protected prefixes with those of a new policy, plus those the cluster's SAs
    /// need.
    pub fn set_policy(&self, plane: &Arc<dyn DataPlane>, policy: &Policy, log: &ReplicatedLog) {
        let mut inner = self.inner.lock();
        let now = ProtectedPrefixes::of(policy);
        let former = std::mem::replace(&mut inner.policy, now.clone());
        let interfaces: Vec<InterfaceSpec> = policy.interfaces.iter().map(spec).collect();
        let is_small = inner.is_applied && interfaces == inner.interfaces;
        let change = former.change_to(&now).filter(|_| is_small);
        let (seen, records) = log.read(|state| match &change {
            Some(change) => {
                let all = change.connections.iter().flat_map(|c| state.sas_for(c));
                (
                    inner.seen,
                    all.map(|r| (r.id, Some(Arc::clone(r)))).collect(),
                )
            }
            None => (state.changes(), all_records(state)),
        });
        // Rules come before prefixes go, and go after prefixes have come.
        inner.rules.follow_policy(&former, &now);
        inner.rules.follow_sas(&now, &records, change.is_none());
        let mut is_applied = inner.rules.add(plane);
        let released = inner.release_selective(&records);
        match change {
            Some(change) => {
                is_applied &= apply(plane, (Vec::new(), released));
                is_applied &= apply(plane, inner.change(&change.prefixes, needs(&now, records)));
                apply(plane, inner.update_fixed(log.read(fixed)));
            }
            None => {
                (inner.begun, inner.seen) = (true, seen);
                inner.update_all(needs(&now, records));
                inner.update_fixed(log.read(fixed));
                is_applied &= inner.protect_all(plane, interfaces);
            }
        }
        inner.is_applied = inner.rules.remove(plane) && is_applied;
    }

    /// Exempts the members' addresses, regardless of policy and SAs.
    pub fn except(&self, plane: &Arc<dyn DataPlane>, members: BTreeSet<IpAddr>) {
        let mut inner = self.inner.lock();
        let members = members.into_iter().map(IpNet::from).collect();
        if inner.members != members {
            inner.members = members;
            if inner.begun {
                report(plane.protect(inner.all()));
            }
        }
    }

    /// Returns the exempt addresses.
    pub fn members(&self) -> BTreeSet<IpAddr> {
        self.inner.lock().members.iter().map(IpNet::addr).collect()
    }

    /// Updates protection for SAs that changed since the last call, whichever member serves them:
    /// traffic to their peers may be routed through this member.
    pub fn follow(&self, plane: &Arc<dyn DataPlane>, log: &ReplicatedLog) {
        let mut inner = self.inner.lock();
        let seen = inner.seen;
        let (now, news) = log.read(|state| {
            let changed = state.changed_since(seen);
            let changed = changed.map(|ids| ids.collect::<BTreeSet<SaId>>());
            let record = |id: SaId| (id, state.sa(id).cloned());
            let news = changed.map(|ids| ids.into_iter().map(record).collect::<Records>());
            (state.changes(), news.ok_or_else(|| all_records(state)))
        });
        inner.seen = now;
        let is_all = news.is_err();
        let (Ok(records) | Err(records)) = news;
        let TrackerState { rules, policy, .. } = &mut *inner;
        rules.follow_sas(policy, &records, is_all);
        rules.add(plane);
        let needs = needs(policy, records);
        let changes = match is_all {
            true => inner.update_all(needs),
            false => inner.update(needs),
        };
        apply(plane, changes);
        inner.rules.remove(plane);
        let known = inner.fixed.0;
        if let Some(now) = log.read(|state| (state.fixed_digest() != known).then(|| fixed(state))) {
            apply(plane, inner.update_fixed(now));
        }
    }

    /// Protects a Child SA's remote prefixes for its lifetime, where the policy does not.
    pub(crate) fn hold(&self, plane: &Arc<dyn DataPlane>, connection: &str, child: &ChildRecord) {
        let mut inner = self.inner.lock();
        if inner.policy.is_selective(connection, child) {
            return;
        }
        let more = inner.hold(child.spi_in, &child.remote_ts);
        if !more.is_empty() {
            report(plane.protect_more(&more));
        }
    }

    /// Releases the prefixes of a removed Child SA.
    pub(crate) fn release(&self, plane: &Arc<dyn DataPlane>, spi_in: u32) {
        let mut inner = self.inner.lock();
        apply(plane, (Vec::new(), inner.release(spi_in)));
    }
}

/// Adds entries before it removes others, and returns whether the data plane has accepted all.
fn apply(
    plane: &Arc<dyn DataPlane>,
    (mut more, released): (Vec<ProtectedPrefix>, Released),
) -> bool {
    more.extend(released.again);
    let is_added = more.is_empty() || report(plane.protect_more(&more));
    let is_removed = released.gone.is_empty() || report(plane.unprotect(&released.gone));
    is_added && is_removed
}

/// The fixed addresses outside any pool. An address within a pool is routed with that pool, and for
/// a route-based child the operator manages that route.
fn fixed(state: &State) -> (u64, BTreeSet<IpNet>) {
    let is_outside = |address: &IpAddr| state.policy().pool_of(*address).is_none();
    let all = state.fixed_addresses().filter(is_outside).map(IpNet::from);
    (state.fixed_digest(), all.collect())
}

fn spec(interface: &TunnelInterface) -> InterfaceSpec {
    InterfaceSpec {
        name: interface.name.clone(),
        mtu: interface.mtu.into(),
        addresses: interface.addresses.clone(),
        routes: interface.routes.clone(),
        blackholes: interface.blackholes.clone(),
        table: interface.table,
        exclusive: interface.exclusive,
    }
}

/// The interfaces of a new policy, with blackholes for the networks that only the old interfaces
/// had.
fn still_closed(before: &[InterfaceSpec], now: &[InterfaceSpec]) -> Vec<InterfaceSpec> {
    let mut all = now.to_vec();
    for old in before {
        let networks = old.routes.iter().chain(&old.blackholes).copied();
        match all.iter_mut().find(|new| new.name == old.name) {
            Some(new) if new.table == old.table => {
                let is_gone =
                    |net: &IpNet| !new.routes.contains(net) && !new.blackholes.contains(net);
                let gone: Vec<IpNet> = networks.filter(is_gone).collect();
                new.blackholes.extend(gone);
            }
            // Which packets a table gets is up to the operator's rules.
            Some(_) => {}
            None => all.push(InterfaceSpec {
                routes: Vec::new(),
                blackholes: networks.collect(),
                ..old.clone()
            }),
        }
    }
    all
}

fn all_records(state: &State) -> Records {
    let all = state.sas().map(|r| (r.id, Some(Arc::clone(r))));
    all.collect()
}

/// The prefixes of IKE SAs that the policy does not protect for their own connections. These are
/// rare: they come from a peer at an address outside the policy, or from selectors that an earlier
/// policy allowed. Another connection may cover them, and a change of that must not open them.
fn needs(policy: &ProtectedPrefixes, records: Records) -> Needs {
    let of = |record: Arc<Record>| {
        let is_whole = |child: &&ChildRecord| {
            child.interface.is_none() && !policy.is_selective(&record.connection, child)
        };
        let ours_to_route = record.children().iter().filter(is_whole);
        let selectors = ours_to_route.flat_map(|c| &c.remote_ts);
        let all = selectors.flat_map(TrafficSelector::networks);
        all.filter(|net| !policy.has_for(&record.connection, *net))
            .collect()
    };
    let each = records.into_iter();
    each.map(|(id, record)| (id, record.map(of).unwrap_or_default()))
        .collect()
}

/// Released prefixes that only SAs had protected.
#[derive(Debug, Default)]
struct Released {
    /// Prefixes that revert to their policy entry.
    again: Vec<ProtectedPrefix>,
    /// Prefixes without a policy entry.
    gone: Vec<IpNet>,
}

impl TrackerState {
    /// Gives the data plane all prefixes and these interfaces. Returns whether it has accepted
    /// them.
    fn protect_all(&mut self, plane: &Arc<dyn DataPlane>, interfaces: Vec<InterfaceSpec>) -> bool {
        // A network must stay protected while it moves from an interface to a protected prefix, or
        // back.
        let before = std::mem::replace(&mut self.interfaces, interfaces);
        let meanwhile = still_closed(&before, &self.interfaces);
        let mut is_applied = report(plane.set_interfaces(&meanwhile));
        is_applied &= report(plane.protect(self.all()));
        if meanwhile != self.interfaces {
            is_applied &= report(plane.set_interfaces(&self.interfaces));
        }
        is_applied
    }

    /// Releases the prefixes of the local Child SAs whose children now let other traffic pass.
    fn release_selective(&mut self, records: &Records) -> Released {
        let mut released = Released::default();
        for record in records.iter().filter_map(|(_, record)| record.as_ref()) {
            for child in record.children() {
                if self.policy.is_selective(&record.connection, child) {
                    let more = self.release(child.spi_in);
                    released.again.extend(more.again);
                    released.gone.extend(more.gone);
                }
            }
        }
        released
    }

    /// Whether the policy protects a prefix.
    fn covered(&self, net: &IpNet) -> bool {
        self.policy.has(*net)
    }

    /// Follows a change of the policy's entries for these prefixes. `news` has the SAs of the
    /// connections that have changed.
    fn change(
        &mut self,
        prefixes: &BTreeSet<IpNet>,
        news: Needs,
    ) -> (Vec<ProtectedPrefix>, Released) {
        let mut affected = prefixes.clone();
        for net in prefixes {
            // Prefixes are ordered by their first addresses, and then by their lengths.
            let held = self.held.range(net..).map(|(held, _)| *held);
            affected.extend(held.take_while(|held| net.contains(held)));
        }
        let (mut more, mut released) = self.update(news);
        more.retain(|p| !affected.contains(&p.prefix));
        released.again.retain(|p| !affected.contains(&p.prefix));
        released.gone.retain(|prefix| !affected.contains(prefix));
        for &prefix in affected.difference(&self.members) {
            let is_held = self.held.contains_key(&prefix) && !self.covered(&prefix);
            match is_held.then_some(false).or(self.policy.get(prefix)) {
                Some(bypass) => more.push(entry(prefix, bypass)),
                None => released.gone.push(prefix),
            }
        }
        (more, released)
    }

    /// Whether an SA holding this prefix makes no difference to the data plane.
    fn is_settled(&self, net: &IpNet) -> bool {
        self.covered(net) || self.members.contains(net)
    }

    /// Takes a reference to a prefix. Returns the prefix if it is newly protected.
    fn take(&mut self, prefix: IpNet) -> Option<ProtectedPrefix> {
        let holders = self.held.entry(prefix).or_insert(0);
        *holders += 1;
        let first = *holders == 1;
        (first && !self.is_settled(&prefix)).then(|| entry(prefix, false))
    }

    /// Drops a reference to a prefix.
    fn give_back(&mut self, prefix: IpNet, released: &mut Released) {
        if let Some(holders) = self.held.get_mut(&prefix).filter(|n| **n > 1) {
            *holders -= 1;
            return;
        }
        self.held.remove(&prefix);
        match self.policy.get(prefix) {
            _ if self.is_settled(&prefix) => {}
            Some(bypass) => released.again.push(entry(prefix, bypass)),
            None => released.gone.push(prefix),
        }
    }

    /// The recorded prefixes of a Child SA.
    fn prefixes_of(&self, spi_in: u32) -> impl Iterator<Item = IpNet> {
        // The default, 0.0.0.0/0, precedes every other prefix.
        let from_here = self.children.range((spi_in, IpNet::default())..);
        from_here.map_while(move |(spi, prefix)| (*spi == spi_in).then_some(*prefix))
    }

    /// Records a Child SA's prefixes and returns the newly protected ones. Prefixes that the policy
    /// covers are recorded too, as a later policy may not cover them.
    fn hold(&mut self, spi_in: u32, remote_ts: &[TrafficSelector]) -> Vec<ProtectedPrefix> {
        if self.prefixes_of(spi_in).next().is_some() {
            return Vec::new();
        }
        let needed: BTreeSet<IpNet> = remote_ts
            .iter()
            .flat_map(TrafficSelector::networks)
            .collect();
        self.children
            .extend(needed.iter().map(|prefix| (spi_in, *prefix)));
        let more = needed.into_iter().filter_map(|prefix| self.take(prefix));
        more.collect()
    }

    fn release(&mut self, spi_in: u32) -> Released {
        let mut released = Released::default();
        let prefixes: Vec<IpNet> = self.prefixes_of(spi_in).collect();
        for prefix in prefixes {
            self.children.remove(&(spi_in, prefix));
            self.give_back(prefix, &mut released);
        }
        released
    }

    /// Applies IKE SA changes. Returns the newly protected and the released prefixes.
    fn update(&mut self, news: Needs) -> (Vec<ProtectedPrefix>, Released) {
        let mut more = Vec::new();
        let mut released = Released::default();
        for (id, needed) in news {
            let needed = Vec::from_iter(needed);
            let before = self.cluster.get(&id).map_or(&[][..], Vec::as_slice);
            if before == needed {
                continue;
            }
            more.extend(needed.iter().filter_map(|prefix| self.take(*prefix)));
            let before = match needed.is_empty() {
                true => self.cluster.remove(&id),
                false => self.cluster.insert(id, needed),
            };
            for prefix in before.unwrap_or_default() {
                self.give_back(prefix, &mut released);
            }
        }
        // One SA may have released a prefix that another took, or vice versa.
        more.retain(|p| self.held.contains_key(&p.prefix));
        released
            .again
            .retain(|p| !self.held.contains_key(&p.prefix));
        released.gone.retain(|p| !self.held.contains_key(p));
        (more, released)
    }

    /// Replaces the fixed addresses, which are protected even while their peers are disconnected.
    fn update_fixed(&mut self, now: (u64, BTreeSet<IpNet>)) -> (Vec<ProtectedPrefix>, Released) {
        let (_, before) = std::mem::take(&mut self.fixed);
        let added = now.1.difference(&before);
        let more = added.filter_map(|prefix| self.take(*prefix)).collect();
        let mut released = Released::default();
        for prefix in before.difference(&now.1) {
            self.give_back(*prefix, &mut released);
        }
        self.fixed = now;
        (more, released)
    }

    /// Applies a complete list of IKE SAs, releasing the prefixes of all others.
    fn update_all(&mut self, mut all: Needs) -> (Vec<ProtectedPrefix>, Released) {
        let there: HashSet<SaId> = all.iter().map(|(id, _)| *id).collect();
        let gone = self.cluster.keys().filter(|id| !there.contains(id));
        all.extend(gone.map(|id| (*id, BTreeSet::new())));
        self.update(all)
    }

    /// Returns all protection entries. An SA overrides an exception, unless the exception is for a
    /// member.
    fn all(&self) -> Vec<ProtectedPrefix> {
        let policy = self
            .policy
            .entries()
            .into_iter()
            .filter(|(prefix, _)| !self.members.contains(prefix))
            .map(|(prefix, bypass)| entry(prefix, bypass));
        let held = self.held.keys().filter(|prefix| !self.is_settled(prefix));
        let members = self.members.iter().map(|member| entry(*member, true));
        policy
            .chain(held.map(|prefix| entry(*prefix, false)))
            .chain(members)
            .collect()
    }
}

fn entry(prefix: IpNet, bypass: bool) -> ProtectedPrefix {
    ProtectedPrefix {
        prefix,
        source: None,
        bypass,
    }
}

/// Logs a failure. Returns whether there was none.
fn report(done: Result<(), PlaneError>) -> bool {
    if let Err(e) = &done {
        log!(
            ProtectFailed,
            "cannot set up routes of protected prefixes: {e}"
        );
    }
    done.is_ok()
}

#[cfg(test)]
mod tests;
