//! Indexes of IKE SAs by virtual gateway, connection, peer and address, to avoid full scans.

use crate::{census::Census, devices::DeviceIndex, peers::PeerIndex, state::State};
use evergate_ike::{
    identity::Identity,
    policy::Policy,
    record::{AnyPhase, Login, Proof, Record},
    sa::SaLabel,
};
use evergate_model::{Endpoints, GatewayId, SaId};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    net::{IpAddr, SocketAddr},
    ops::Bound,
    sync::Arc,
};

/// The IKE SA indexes. Derived from the records and not part of snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SaIndex {
    gateways: BTreeSet<(GatewayId, SaId)>,
    /// By a digest of the connection's name.
    connections: BTreeSet<(u64, SaId)>,
    /// By the virtual addresses that we have from peers: most SAs have none.
    own_addresses: BTreeSet<(IpAddr, SaId)>,
    /// By the SPIs of replacements that have no record yet.
    replacements: BTreeSet<(SaId, SaId)>,
    /// By outbound ESP SPIs, for SAs that hold a QCD token.
    token_takers: BTreeSet<(u32, SaId)>,
    pub(crate) peers: PeerIndex,
    pub(crate) devices: DeviceIndex,
    /// The established SAs by a digest of their outer addresses and ports.
    paths: BTreeSet<(u64, SaId)>,
    /// The established SAs by digests of their labels, apart from their connections.
    labels: BTreeSet<(u64, SaId)>,
    /// The number of established SAs of each gateway that has any.
    established: BTreeMap<GatewayId, u32>,
    pub(crate) census: Census,
}

/// A hash that is stable for the life of the process. It only narrows a search, so matches must be
/// verified. Storing a name for each of a hundred thousand SAs would dominate the state's memory.
pub(crate) fn digest(of: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

/// The index keys of a record.
#[derive(PartialEq)]
struct IndexKeys<'a> {
    gateway: GatewayId,
    connection: &'a str,
    path: (SocketAddr, SocketAddr),
    own_addresses: &'a [IpAddr],
    replacements: Vec<SaId>,
    token_spis: Vec<u32>,
    identities: Option<(&'a Identity, &'a Identity)>,
    /// The other sources of labels.
    credentials: Option<(Option<&'a Login>, &'a Proof)>,
}

impl<'a> IndexKeys<'a> {
    fn of(record: &'a Record) -> Self {
        let established = record.phase.established();
        let taker = established.filter(|e| e.qcd.peer_token.is_some());
        let children = taker.into_iter().flat_map(|e| &e.children);
        Self {
            gateway: record.gateway,
            connection: &record.connection,
            path: (record.path.local, record.path.remote),
            own_addresses: record.our_vips(),
            replacements: record.pending_replacements().collect(),
            token_spis: children.map(|child| child.spi_out).collect(),
            identities: record.identities(),
            credentials: established.map(|sa| (sa.login.as_deref(), &*sa.proof)),
        }
    }
}

fn label_keys(record: &Record) -> impl Iterator<Item = (u64, SaId)> {
    let labels = record.labels().into_iter();
    let labels = labels.filter(|label| !matches!(label, SaLabel::Connection(_)));
    labels.map(|label| (digest(&label), record.id))
}

impl SaIndex {
    pub(crate) fn add(&mut self, record: &Record) {
        self.census.count(record, 1);
        self.add_keys(record);
    }

    pub(crate) fn remove(&mut self, record: &Record) {
        self.census.count(record, -1);
        self.remove_keys(record);
    }

    fn add_keys(&mut self, record: &Record) {
        let keys = IndexKeys::of(record);
        let id = record.id;
        self.gateways.insert((keys.gateway, id));
        self.connections.insert((digest(&keys.connection), id));
        let addresses = keys.own_addresses.iter();
        self.own_addresses.extend(addresses.map(|a| (*a, id)));
        self.replacements
            .extend(keys.replacements.iter().map(|new| (*new, id)));
        self.token_takers
            .extend(keys.token_spis.iter().map(|spi| (*spi, id)));
        if let Some(identities) = keys.identities {
            self.peers.add(identities, id);
            self.devices.add(record);
            self.labels.extend(label_keys(record));
            self.paths.insert((digest(&keys.path), id));
            *self.established.entry(keys.gateway).or_default() += 1;
        }
    }

    fn remove_keys(&mut self, record: &Record) {
        let keys = IndexKeys::of(record);
        let id = record.id;
        self.gateways.remove(&(keys.gateway, id));
        self.connections.remove(&(digest(&keys.connection), id));
        for new in keys.replacements {
            self.replacements.remove(&(new, id));
        }
        for spi in keys.token_spis {
            self.token_takers.remove(&(spi, id));
        }
        for address in keys.own_addresses {
            self.own_addresses.remove(&(*address, id));
        }
        if let Some(identities) = keys.identities {
            self.peers.remove(identities, id);
            self.devices.remove(record);
            for key in label_keys(record) {
                self.labels.remove(&key);
            }
            self.paths.remove(&(digest(&keys.path), id));
            if let Some(count @ 2..) = self.established.remove(&keys.gateway) {
                self.established.insert(keys.gateway, count - 1);
            }
        }
    }

    /// Updates the index for a new revision of a record.
    pub(crate) fn replace(&mut self, before: Option<&Record>, after: &Record) {
        self.census.count(after, 1);
        if let Some(before) = before {
            self.census.count(before, -1);
        }
        if before.map(IndexKeys::of) == Some(IndexKeys::of(after)) {
            return;
        }
        if let Some(before) = before {
            self.remove_keys(before);
        }
        self.add_keys(after);
    }
}

/// The SAs under a key, ordered by ID.
pub(crate) fn found<K: Copy + Ord>(
    set: &BTreeSet<(K, SaId)>,
    key: K,
) -> impl Iterator<Item = SaId> {
    let range = (key, SaId(0))..=(key, SaId(u64::MAX));
    set.range(range).map(|(_, id)| *id)
}

impl State {
    /// The number of a virtual gateway's IKE SAs that are established and not replaced.
    pub fn established(&self, gateway: GatewayId) -> u32 {
        self.index.established.get(&gateway).copied().unwrap_or(0)
    }

    /// Whether an established SA uses these endpoints.
    pub fn has_sa_on(&self, ends: Endpoints) -> bool {
        let mut all = found(&self.index.paths, digest(&(ends.local, ends.remote)));
        all.any(|id| self.sa(id).is_some_and(|r| r.path.ends() == ends))
    }

    /// Whether one of our IKE SPIs belongs to a record or to a rekey in progress, on any gateway.
    pub fn ike_spi_in_use(&self, spi: SaId) -> bool {
        self.sa(spi).is_some() || found(&self.index.replacements, spi).next().is_some()
    }

    /// The records that hold a QCD token and send ESP with this SPI, ordered by ID.
    pub fn token_takers(&self, spi_out: u32) -> impl Iterator<Item = &Arc<Record>> {
        found(&self.index.token_takers, spi_out).filter_map(|id| self.sa(id))
    }

    /// The records of a virtual gateway, ordered by ID.
    pub fn sas_of(&self, gateway: GatewayId) -> impl Iterator<Item = &Arc<Record>> {
        found(&self.index.gateways, gateway).filter_map(|id| self.sa(id))
    }

    /// The records of a connection across all gateways, ordered by ID.
    pub fn sas_for(&self, connection: &str) -> impl Iterator<Item = &Arc<Record>> {
        self.sas_for_after(connection, None)
    }

    /// The records of a connection after an ID, or all, ordered by ID.
    pub fn sas_for_after(
        &self,
        connection: &str,
        id: Option<SaId>,
    ) -> impl Iterator<Item = &Arc<Record>> {
        let key = digest(&connection);
        let start = id.map_or(Bound::Included((key, SaId(0))), |id| {
            Bound::Excluded((key, id))
        });
        let end = Bound::Included((key, SaId(u64::MAX)));
        let all = self.index.connections.range((start, end));
        let all = all.filter_map(|(_, id)| self.sa(*id));
        all.filter(move |record| record.connection == connection)
    }

    /// The established SAs that have one of these labels. The result may include others.
    pub fn sas_labelled(&self, labels: &BTreeSet<SaLabel>) -> BTreeSet<SaId> {
        let mut all = BTreeSet::new();
        for label in labels {
            all.extend(match label {
                SaLabel::Connection(name) => found(&self.index.connections, digest(name)),
                _ => found(&self.index.labels, digest(label)),
            });
        }
        all
    }

    /// The SAs of the connections that differ between two policies. `None` if the policies differ
    /// in the [other tables](Policy::other_tables), which may concern any SA.
    pub fn sas_reconfigured(&self, before: &Policy, after: &Policy) -> Option<BTreeSet<SaId>> {
        before.has_other_tables_of(after).then(|| {
            let changed = before.connections.difference(&after.connections);
            let records = changed.entries().flat_map(|c| self.sas_for(&c.name));
            records.map(|record| record.id).collect()
        })
    }

    /// The records whose peers assigned us virtual addresses, once for each address.
    pub fn sas_with_own_addresses(&self) -> impl Iterator<Item = &Arc<Record>> {
        let all = self.index.own_addresses.iter();
        all.filter_map(|(_, id)| self.sa(*id))
    }

    /// The records whose peers assigned us this virtual address, ordered by ID.
    pub fn sas_with(&self, address: IpAddr) -> impl Iterator<Item = &Arc<Record>> {
        found(&self.index.own_addresses, address).filter_map(|id| self.sa(id))
    }
}
