//! The outbound policy database (RFC 4301 §4.4.1): from an inner packet to the SA that protects it.

mod lengths;

use crate::{AHEAD, OutboundSa, Selectors, packet::PacketSelectors, table::RcuTable};
use arc_swap::ArcSwap;
use evergate_model::{ShortList, selector::TrafficSelector};
use lengths::{FEW, LengthIndex, LengthIndexes, Lengths, Prefix, PrefixPair, Trees};
use std::{
    collections::{HashMap, btree_map},
    fmt,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::Arc,
};

/// Names a policy. Chosen by the caller; one per Child SA configuration and peer.
pub type PolicyId = u64;

/// The action for packets that match a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SpdAction {
    /// Send through an SA, or drop.
    Protect,
    /// Send unprotected.
    Bypass,
    /// Drop.
    Discard,
}

/// A policy with its SAs. `S` is the data plane's state for an outbound SA.
#[derive(Clone, Debug)]
pub struct SpdEntry<S = OutboundSa> {
    /// The policy's id.
    pub id: PolicyId,
    /// The action for matching packets.
    pub action: SpdAction,
    /// Decides between equally narrow selectors: the lower value wins, and then the lower id.
    pub priority: u32,
    /// The packets that the policy matches.
    pub selectors: Arc<Selectors>,
    sas: ShortList<Installed<S>>,
}

#[derive(Debug)]
struct Installed<S> {
    sa: Arc<S>,
    active: bool,
}

impl<S> Clone for Installed<S> {
    fn clone(&self) -> Self {
        Self {
            sa: Arc::clone(&self.sa),
            active: self.active,
        }
    }
}

impl<S> SpdEntry<S> {
    /// A policy without SAs.
    pub fn new(
        id: PolicyId,
        action: SpdAction,
        priority: u32,
        selectors: impl Into<Arc<Selectors>>,
    ) -> Self {
        Self {
            id,
            action,
            priority,
            selectors: selectors.into(),
            sas: ShortList::default(),
        }
    }

    /// The SA to send with: the newest that is active. Without one, packets of a `Protect` policy
    /// are dropped.
    pub fn active(&self) -> Option<&Arc<S>> {
        self.sas
            .iter()
            .rev()
            .find(|installed| installed.active)
            .map(|installed| &installed.sa)
    }

    /// Adds an SA as the newest. During a rekey the responder adds it inactive until the initiator
    /// is known to have it (RFC 7296 §2.8).
    pub fn add(&mut self, sa: Arc<S>, active: bool) {
        self.sas.push(Installed { sa, active });
    }

    /// Adds an active SA as the oldest: it sends once there is no other.
    pub fn add_behind(&mut self, sa: Arc<S>) {
        self.sas.insert(0, Installed { sa, active: true });
    }

    /// Makes an SA eligible for sending, or no longer so; `false` if the policy does not have the
    /// SA.
    pub fn set_active(&mut self, sa: &Arc<S>, active: bool) -> bool {
        let found = self
            .sas
            .iter_mut()
            .find(|installed| Arc::ptr_eq(&installed.sa, sa));
        found.map(|installed| installed.active = active).is_some()
    }

    /// Removes an SA; `false` if the policy does not have the SA.
    pub fn remove(&mut self, sa: &Arc<S>) -> bool {
        let before = self.sas.len();
        self.sas.retain(|installed| !Arc::ptr_eq(&installed.sa, sa));
        self.sas.len() != before
    }

    /// All SAs of the policy, oldest first, and whether each is active.
    pub fn sas(&self) -> impl Iterator<Item = (&Arc<S>, bool)> {
        self.sas
            .iter()
            .map(|installed| (&installed.sa, installed.active))
    }
}

/// The write side of the policy database.
///
/// Policies are indexed by the narrowest prefixes that contain their remote and local ranges. A
/// lookup takes one step per distinct pair of prefix lengths, regardless of the number of policies.
/// With more than a few pairs, it tries only those whose remote prefix contains the packet's
/// address. A peer's choice of selectors thus cannot slow down lookups for others.
#[derive(Debug)]
pub struct Spd<S = OutboundSa> {
    entries: HashMap<PolicyId, SpdEntry<S>>,
    rules: Arc<Policies<S>>,
    /// The pairs of prefix lengths in use, with their rule counts.
    v4: Lengths,
    v6: Lengths,
    /// Tries of remote prefixes, maintained once there have been many pairs of lengths.
    trees: Option<Trees>,
}

/// The read side of the policy database. Lookups are lock-free, and each change is atomic per
/// selector pair.
pub struct Policies<S = OutboundSa> {
    /// Rules by prefix, in order of precedence, so that the newest of several equal policies is
    /// cheapest to insert.
    rules: RcuTable<SpdRule<S>>,
    lengths: ArcSwap<LengthIndexes>,
    /// Keyed, because peers influence selectors and must not be able to force collisions.
    hasher: RandomState,
}

/// The policy that a packet falls under.
#[derive(Clone, Debug)]
pub struct SpdMatch<S = OutboundSa> {
    /// The policy's id.
    pub id: PolicyId,
    /// The action for the packet.
    pub action: SpdAction,
    /// The SA to send with, see [`SpdEntry::active`].
    pub sa: Option<Arc<S>>,
}

/// All pairs of selectors, remote first.
fn pairs(selectors: &Selectors) -> impl Iterator<Item = (TrafficSelector, TrafficSelector)> {
    let all = selectors.remote.iter();
    all.flat_map(|remote| selectors.local.iter().map(|local| (*remote, *local)))
}

/// One selector pair of a policy, with everything a lookup needs.
#[derive(Debug)]
struct SpdRule<S> {
    remote: TrafficSelector,
    local: TrafficSelector,
    action: SpdAction,
    priority: u32,
    id: PolicyId,
    sa: Option<Arc<S>>,
}

impl<S> Clone for SpdRule<S> {
    fn clone(&self) -> Self {
        Self {
            sa: self.sa.clone(),
            ..*self
        }
    }
}

/// Precedence among matching rules: narrower selectors, then priority, then id. It is independent
/// of insertion order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    remote_addresses: u128,
    local_addresses: u128,
    any_protocol: bool,
    ports: u32,
    priority: u32,
    id: PolicyId,
}

impl<S> SpdRule<S> {
    fn new(entry: &SpdEntry<S>, local: TrafficSelector, remote: TrafficSelector) -> Self {
        Self {
            remote,
            local,
            action: entry.action,
            priority: entry.priority,
            id: entry.id,
            sa: entry.active().cloned(),
        }
    }

    fn is(&self, id: PolicyId, local: &TrafficSelector, remote: &TrafficSelector) -> bool {
        self.id == id && self.local == *local && self.remote == *remote
    }

    /// Computes the rank on demand. Storing it would double the size of a rule, and every Child SA
    /// has one.
    fn rank(&self) -> Rank {
        let local = &self.local;
        let remote = &self.remote;
        Rank {
            remote_addresses: address_span(remote),
            local_addresses: address_span(local),
            any_protocol: local.protocol == 0 && remote.protocol == 0,
            ports: port_span(local) + port_span(remote),
            priority: self.priority,
            id: self.id,
        }
    }

    fn found(&self) -> SpdMatch<S> {
        SpdMatch {
            id: self.id,
            action: self.action,
            sa: self.sa.clone(),
        }
    }

    fn matches(&self, packet: &PacketSelectors) -> bool {
        packet.goes(&self.local, &self.remote)
    }

    /// Whether a lookup considers this rule. A rule without an SA is always considered, so that its
    /// packets are dropped.
    fn is_among(&self, counts: impl Fn(&S) -> bool) -> bool {
        self.sa.as_deref().is_none_or(counts)
    }
}

impl<S> Default for Policies<S> {
    fn default() -> Self {
        Self {
            rules: RcuTable::default(),
            lengths: ArcSwap::default(),
            hasher: RandomState::new(),
        }
    }
}

impl<S> Policies<S> {
    /// The policy for a packet that we would send.
    ///
    /// Policies whose SA does not satisfy `counts` are skipped.
    pub fn lookup(
        &self,
        packet: &PacketSelectors,
        counts: impl Fn(&S) -> bool,
    ) -> Option<SpdMatch<S>> {
        let lengths = self.lengths.load();
        let lengths = match packet.destination {
            IpAddr::V4(_) => &lengths.v4,
            IpAddr::V6(_) => &lengths.v6,
        };
        let mut best: Option<(Rank, SpdMatch<S>)> = None;
        lengths.around(packet.destination, |remote, local| {
            let pair = PrefixPair {
                remote: Prefix::new(packet.destination, remote),
                local: Prefix::new(packet.source, local),
            };
            let found = self.rules.find(self.hash(&pair), |rule| {
                let applies = rule.matches(packet) && rule.is_among(&counts);
                applies.then(|| (rule.rank(), rule.found()))
            });
            match (&best, found) {
                (Some((rank, _)), Some(found)) if found.0 >= *rank => {}
                (_, found @ Some(_)) => best = found,
                _ => {}
            }
        });
        best.map(|(_, found)| found)
    }

    /// Whether ports can decide the policy for packets between these hosts, so that a fragment
    /// alone does not. `counts` is as for [`Self::lookup`].
    pub fn depends_on_ports(
        &self,
        source: IpAddr,
        destination: IpAddr,
        counts: impl Fn(&S) -> bool,
    ) -> bool {
        let lengths = self.lengths.load();
        let lengths = match destination {
            IpAddr::V4(_) => &lengths.v4,
            IpAddr::V6(_) => &lengths.v6,
        };
        let mut depends = false;
        lengths.around(destination, |remote, local| {
            let pair = PrefixPair {
                remote: Prefix::new(destination, remote),
                local: Prefix::new(source, local),
            };
            let found = self.rules.find(self.hash(&pair), |rule| {
                let hosts = rule.local.range().contains(&source)
                    && rule.remote.range().contains(&destination);
                let has_ports = rule.local.has_ports() || rule.remote.has_ports();
                (hosts && has_ports && rule.is_among(&counts)).then_some(())
            });
            depends |= found.is_some();
        });
        depends
    }

    /// Prefetches the lookup data for up to [`AHEAD`] packets at once. `fetch` should prefetch each
    /// SA itself, and `warm` the data it points to. If several prefix lengths may match, only the
    /// longest are prefetched.
    pub fn look_ahead(&self, packets: &[PacketSelectors], fetch: impl Fn(&S), warm: impl Fn(&S)) {
        let lengths = self.lengths.load();
        let mut hashes = [0; AHEAD];
        let mut count = 0;
        for packet in packets.iter().take(AHEAD) {
            let lengths = match packet.destination {
                IpAddr::V4(_) => &lengths.v4,
                IpAddr::V6(_) => &lengths.v6,
            };
            if let Some((remote, local)) = lengths.narrowest(packet.destination) {
                hashes[count] = self.hash(&PrefixPair {
                    remote: Prefix::new(packet.destination, remote),
                    local: Prefix::new(packet.source, local),
                });
                count += 1;
            }
        }
        let sa = |rule: &SpdRule<S>, look: &dyn Fn(&S)| rule.sa.as_deref().map(look);
        self.rules.look_ahead(
            &hashes[..count],
            |rule| _ = sa(rule, &fetch),
            |rule| _ = sa(rule, &warm),
        );
    }

    fn hash(&self, pair: &PrefixPair) -> u32 {
        let PrefixPair { remote, local } = pair;
        let lens = remote.len << 16 | local.len;
        let hash = match (remote.address, local.address) {
            (IpAddr::V4(r), IpAddr::V4(l)) => {
                self.hasher.hash_one((lens, u32::from(r), u32::from(l)))
            }
            (r, l) => self.hasher.hash_one((lens, number(r), number(l))),
        };
        (hash >> 32) as u32
    }

    /// Whether there are no policies.
    pub fn is_empty(&self) -> bool {
        self.rules.len() == 0
    }
}

impl<S> fmt::Debug for Policies<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Policies").finish_non_exhaustive()
    }
}

impl<S> Default for Spd<S> {
    fn default() -> Self {
        Self {
            entries: HashMap::new(),
            rules: Arc::default(),
            v4: Lengths::new(),
            v6: Lengths::new(),
            trees: None,
        }
    }
}

impl<S> Spd<S> {
    /// Returns the read side, for lookups.
    pub fn policies(&self) -> &Arc<Policies<S>> {
        &self.rules
    }

    /// Adds a policy and returns the previous one with this id. The previous policy is removed
    /// first, so lookups may briefly find neither. The cost is proportional to the product of the
    /// local and remote selector counts.
    pub fn insert(&mut self, entry: SpdEntry<S>) -> Option<SpdEntry<S>> {
        let before = self.remove(entry.id);
        let mut added = Vec::new();
        for (remote, local) in pairs(&entry.selectors) {
            let Some(pair) = PrefixPair::covering(&remote, &local) else {
                continue;
            };
            let rules = &self.rules.rules;
            let hash = self.rules.hash(&pair);
            let is_there = |r: &SpdRule<S>| r.is(entry.id, &local, &remote).then_some(());
            if rules.find(hash, is_there).is_some() {
                continue;
            }
            let rule = SpdRule::new(&entry, local, remote);
            let rank = rule.rank();
            rules.insert_before(hash, rule, |other| other.rank() > rank);
            added.push(pair);
        }
        self.added(&added);
        self.entries.insert(entry.id, entry);
        before
    }

    /// Removes a policy.
    pub fn remove(&mut self, id: PolicyId) -> Option<SpdEntry<S>> {
        let entry = self.entries.remove(&id)?;
        let mut removed = Vec::new();
        for (remote, local) in pairs(&entry.selectors) {
            let Some(pair) = PrefixPair::covering(&remote, &local) else {
                continue;
            };
            let rules = &self.rules.rules;
            let hash = self.rules.hash(&pair);
            let gone = rules.remove(hash, |rule| rule.is(id, &local, &remote));
            removed.extend(gone.map(|_| pair));
        }
        self.removed(&removed);
        Some(entry)
    }

    /// Updates the length index for added rules.
    fn added(&mut self, pairs: &[PrefixPair]) {
        let mut dirty = false;
        for pair in pairs {
            let count = self.lengths(pair).entry(pair.lens()).or_default();
            *count += 1;
            dirty |= *count == 1;
        }
        let many = self.v4.len() > FEW || self.v6.len() > FEW;
        match &mut self.trees {
            Some(trees) => pairs.iter().for_each(|pair| trees.add(pair)),
            None if many => {
                let mut trees = Trees::default();
                self.rules.rules.for_each(|rule| {
                    if let Some(pair) = PrefixPair::covering(&rule.remote, &rule.local) {
                        trees.add(&pair);
                    }
                });
                self.trees = Some(trees);
            }
            None => {}
        }
        if dirty || many {
            self.publish_lengths();
        }
    }

    /// Updates the length index for removed rules.
    fn removed(&mut self, pairs: &[PrefixPair]) {
        let mut dirty = self.v4.len() > FEW || self.v6.len() > FEW;
        for pair in pairs {
            if let btree_map::Entry::Occupied(mut count) = self.lengths(pair).entry(pair.lens()) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                    dirty = true;
                }
            }
            if let Some(trees) = &mut self.trees {
                trees.remove(pair);
            }
        }
        if dirty {
            self.publish_lengths();
        }
    }

    fn publish_lengths(&self) {
        let trees = self.trees.as_ref();
        self.rules.lengths.store(Arc::new(LengthIndexes {
            v4: LengthIndex::new(&self.v4, trees.map(|t| &t.v4)),
            v6: LengthIndex::new(&self.v6, trees.map(|t| &t.v6)),
        }));
    }

    fn lengths(&mut self, pair: &PrefixPair) -> &mut Lengths {
        match pair.remote.address {
            IpAddr::V4(_) => &mut self.v4,
            IpAddr::V6(_) => &mut self.v6,
        }
    }

    /// The policy with this id.
    pub fn get(&self, id: PolicyId) -> Option<&SpdEntry<S>> {
        self.entries.get(&id)
    }

    /// Changes a policy's SAs and publishes the result. Returns `false` if there is no such policy
    /// or `change` returns `false`.
    fn change(&mut self, id: PolicyId, change: impl FnOnce(&mut SpdEntry<S>) -> bool) -> bool {
        let Some(entry) = self.entries.get_mut(&id) else {
            return false;
        };
        let before = entry.active().cloned();
        let changed = change(entry);
        if before.as_ref().map(Arc::as_ptr) != entry.active().map(Arc::as_ptr) {
            for (remote, local) in pairs(&entry.selectors) {
                if let Some(pair) = PrefixPair::covering(&remote, &local) {
                    let rule = SpdRule::new(entry, local, remote);
                    let is = |other: &SpdRule<S>| other.is(id, &local, &remote);
                    self.rules.rules.replace(self.rules.hash(&pair), rule, is);
                }
            }
        }
        changed
    }

    /// Adds an SA to a policy as its newest; `false` if there is no such policy. During a rekey the
    /// responder adds it inactive until the initiator is known to have it (RFC 7296 §2.8).
    pub fn add_sa(&mut self, id: PolicyId, sa: Arc<S>, active: bool) -> bool {
        self.change(id, |entry| {
            entry.add(sa, active);
            true
        })
    }

    /// Adds an active SA to a policy as its oldest; `false` if there is no such policy.
    pub fn add_behind(&mut self, id: PolicyId, sa: Arc<S>) -> bool {
        self.change(id, |entry| {
            entry.add_behind(sa);
            true
        })
    }

    /// Returns the highest-ranked policy with exactly these selectors. `counts` is as for
    /// [`Policies::lookup`].
    pub fn same(&self, selectors: &Selectors, counts: impl Fn(&S) -> bool) -> Option<PolicyId> {
        let pair =
            pairs(selectors).find_map(|(remote, local)| PrefixPair::covering(&remote, &local))?;
        self.rules.rules.find(self.rules.hash(&pair), |rule| {
            let entry = self.entries.get(&rule.id)?;
            (*entry.selectors == *selectors && rule.is_among(&counts)).then_some(rule.id)
        })
    }

    /// Makes an SA of a policy eligible for sending, or no longer so; `false` if the SA is not
    /// found.
    pub fn set_active(&mut self, id: PolicyId, sa: &Arc<S>, active: bool) -> bool {
        self.change(id, |entry| entry.set_active(sa, active))
    }

    /// Removes an SA of a policy; `false` if the SA is not found. The policy stays: its packets are
    /// dropped, not sent in the clear.
    pub fn remove_sa(&mut self, id: PolicyId, sa: &Arc<S>) -> bool {
        self.change(id, |entry| entry.remove(sa))
    }

    /// The policy for a packet that we would send.
    pub fn lookup(&self, packet: &PacketSelectors) -> Option<SpdMatch<S>> {
        self.rules.lookup(packet, |_| true)
    }

    /// All policies, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &SpdEntry<S>> {
        self.entries.values()
    }

    /// Returns the number of policies.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no policies.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// Returns the number of addresses minus one.
fn address_span(selector: &TrafficSelector) -> u128 {
    number(selector.end).saturating_sub(number(selector.start))
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(u32::from(v4)),
        IpAddr::V6(v6) => u128::from(v6),
    }
}

/// Returns the number of ports minus one; opaque counts as one port.
fn port_span(selector: &TrafficSelector) -> u32 {
    u32::from(selector.end_port.saturating_sub(selector.start_port))
}

#[cfg(test)]
mod tests;
