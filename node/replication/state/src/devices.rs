//! The limit on the IKE SAs of one user or identity (`max_devices`), so that no user can take a
//! whole pool. Like [uniqueness](crate::peers) the limit is enforced in log order, for all virtual
//! gateways.

use crate::{
    apply::RecordBatch,
    index::{digest, found},
    state::State,
};
use evergate_ike::{
    policy::{local_user, name_of},
    record::{AnyPhase, Record},
    sa::Displaced,
};
use evergate_model::SaId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The established SAs that peers have initiated, by a digest of their [`holder`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeviceIndex(BTreeSet<(u64, SaId)>);

impl DeviceIndex {
    pub(crate) fn add(&mut self, record: &Record) {
        self.0
            .extend(holder(record).map(|name| (digest(&name), record.id)));
    }

    pub(crate) fn remove(&mut self, record: &Record) {
        if let Some(name) = holder(record) {
            self.0.remove(&(digest(&name), record.id));
        }
    }
}

/// The user that an SA is counted for. A different spelling of the name, or a different local
/// identity, does not make it a different user.
fn holder(record: &Record) -> Option<String> {
    let established = record.phase.established().filter(|e| !e.initiated)?;
    Some(match &established.login {
        Some(login) => local_user(&login.user),
        None => name_of(&established.remote_id),
    })
}

/// Whether a peer appears to be replacing `old` by `new`, which then takes no further address.
fn is_successor(old: &Record, new: &Record) -> bool {
    old.peer_vips() == new.peer_vips()
        && (!new.peer_vips().is_empty() || old.path.remote == new.path.remote)
}

impl State {
    /// The established SAs that the peer of this SA has initiated, for any local identity.
    pub fn tunnels_like(&self, record: &Record) -> impl Iterator<Item = &Arc<Record>> {
        let name = holder(record);
        let key = name.as_ref().map(digest);
        let ids = key
            .into_iter()
            .flat_map(|key| found(&self.index.devices.0, key));
        ids.filter_map(|id| self.sa(id))
            .filter(move |r| holder(r) == name)
    }

    fn max_devices(&self, record: &Record) -> usize {
        let connection = self.policy().connection(&record.connection);
        connection.map_or(0, |c| c.max_devices.into())
    }

    /// The tunnels of this SA's user, if one more would end one of them.
    pub(crate) fn tunnels_at_limit(&self, record: &Record) -> Vec<SaId> {
        let limit = self.max_devices(record);
        let counts = |r: &&Arc<Record>| {
            r.identities().is_some()
                && self.max_devices(r) != 0
                && !self.is_ending(r.id)
                && self.same_trust(&r.connection, &record.connection)
        };
        let all = Vec::from_iter(
            self.tunnels_like(record)
                .filter(counts)
                .take(limit)
                .map(|r| r.id),
        );
        if all.len() == limit { all } else { Vec::new() }
    }

    /// The SAs that must end to make room for an SA that has just authenticated, in addition to the
    /// SAs that it displaces `anyway`: the SA that it replaces, or else the oldest.
    pub(crate) fn surplus_devices(
        &self,
        new: &Record,
        batch: &RecordBatch<'_>,
        anyway: &BTreeMap<SaId, Displaced>,
    ) -> Vec<(SaId, Displaced)> {
        let limit = self.max_devices(new);
        if limit == 0 || new.identities().is_none() {
            return Vec::new();
        }
        let Some(name) = holder(new) else {
            return Vec::new();
        };
        let resumed = self.resumed_by(new).map(|session| session.sa);
        let mut others: Vec<&Record> = found(&self.index.devices.0, digest(&name))
            .filter(|id| !batch.contains_key(id) && resumed != Some(*id))
            .filter(|id| !anyway.contains_key(id) && !self.is_ending(*id))
            .filter_map(|id| self.sa(id).map(AsRef::as_ref))
            .filter(|r| self.max_devices(r) != 0 && holder(r).as_ref() == Some(&name))
            .filter(|r| self.same_trust(&r.connection, &new.connection))
            .collect();
        others.sort_by_key(|r| {
            let established = r.phase.established();
            let since = established.map(|e| e.resumed.unwrap_or(e.authenticated));
            (!is_successor(r, new), since)
        });
        others.truncate((others.len() + 1).saturating_sub(limit));
        let how = |r: &Record| match is_successor(r, new) {
            true => Displaced::DeleteLater,
            false => Displaced::Evicted,
        };
        others.iter().map(|r| (r.id, how(r))).collect()
    }
}
