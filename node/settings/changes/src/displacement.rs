//! A Kubernetes object may end the tunnels that it defines, and any by taking access away. It may
//! not cut off the peer of another connection, unless it is forced.
//!
//! The controller tries a refused object again at each change. So wherever the policy alone shows
//! the harm, the verdict does not depend on a tunnel being up.

use crate::{
    Change, ReadState, Refused, Review,
    effects::{Effects, SaLoss},
};
use evergate_config::{
    PolicyTable,
    changes::{ChangeKind, TableChange},
    keep_entries,
    review::shadowing,
};
use evergate_ike::{
    certificate::KnownCrls,
    identity::Identity,
    policy::{Policy, Pool},
    record::AnyPhase,
    sa::Withdrawal,
};
use evergate_model::UnixMillis;
use std::{cell::LazyCell, collections::BTreeSet, net::Ipv4Addr, sync::Arc};

/// The entries of a change that can cut a peer off, and are not forced.
struct Suspects<'a> {
    before: &'a Policy,
    after: &'a Policy,
    entries: BTreeSet<(PolicyTable, &'a str)>,
}

impl<'a> Suspects<'a> {
    fn of(change: &'a Change, review: &'a Review) -> Self {
        let (before, after) = (&*change.before, &*review.after);
        let suspect = |entry: &'a TableChange| {
            let (table, name) = (entry.table.parse().ok()?, &entry.name[..]);
            let owners = |policy: &'a Policy| policy.secrets.get(name).map(|key| &key.ids);
            let range = |policy: &Policy| policy.pool(name).map(Pool::networks);
            let can_harm = match table {
                PolicyTable::Connections | PolicyTable::Algorithms => true,
                PolicyTable::Secrets => owners(before) != owners(after),
                PolicyTable::Pools => range(before) != range(after),
                _ => false,
            };
            let is_forced = change.forced.contains(&(table, name.to_owned()));
            (can_harm && entry.kind != ChangeKind::Removed && !is_forced).then_some((table, name))
        };
        Self {
            before,
            after,
            entries: review.changes.iter().filter_map(suspect).collect(),
        }
    }

    fn has(&self, table: PolicyTable, name: &str) -> bool {
        self.entries.contains(&(table, name))
    }

    fn object_of(&self, table: PolicyTable, name: &str) -> Option<&str> {
        let record = self.after.managed.get(table.key(), name)?;
        Some(&record.object)
    }

    /// Whether the connection `rival` is a suspect that may not take the peer of `connection`. An
    /// object that changes both has named that peer.
    fn is_intruder(&self, rival: &str, connection: &str) -> bool {
        let table = PolicyTable::Connections;
        let is_named = self.object_of(table, rival) == self.object_of(table, connection)
            && !table.is_unchanged(connection, self.before, self.after);
        self.has(table, rival) && !is_named
    }

    /// Says which suspect outranks a key of a connection's peer, while that key stays.
    fn second_key(&self, connection: &str, own: &Identity, peer: &Identity) -> Option<String> {
        let table = PolicyTable::Secrets;
        let coming = self.after.shared_secret(own, peer)?;
        let former = self.before.shared_secret(own, peer)?;
        let former = self.after.secrets.get(&former.name)?;
        let is_second = self.has(table, &coming.name)
            && former.fit(own, peer).is_some()
            && former.secret != coming.secret;
        // A connection may get a key of its own in place of that of a group.
        let object = self.object_of(PolicyTable::Connections, connection);
        let is_its_first = self.object_of(table, &coming.name) == object
            && self.object_of(table, &former.name) != object;
        (is_second && !is_its_first).then(|| {
            let [coming, former] = [coming, former].map(|key| &key.name);
            format!("the key {coming:?} would outrank the key {former:?}")
        })
    }

    /// Says why the peers of a connection could no longer log in, going by the policy alone.
    fn lockout(&self, name: &str) -> Option<String> {
        let former = self.before.connection(name)?;
        let coming = self.after.connection(name).filter(|c| !c.disabled)?;
        if let Some(rival) = shadowing(self.after, coming)
            && self.is_intruder(&rival.name, name)
            && shadowing(self.before, former).is_none()
        {
            return Some(Withdrawal::OtherConnection(rival.name.clone()).to_string());
        }
        let own = former.own_identity(0, Ipv4Addr::UNSPECIFIED.into());
        self.second_key(name, &own, former.remote_id.exact()?)
    }

    /// Says why an SA ends, if a suspect is the cause. `ends_anyway` tells whether it would end
    /// with the connections as they were, as when its user has joined another group.
    fn blamed_for(&self, loss: &SaLoss, ends_anyway: impl Fn() -> bool) -> Option<String> {
        let connection = &loss.record.connection;
        let is_to_blame = match &loss.reason {
            Withdrawal::Psk => {
                let sa = loss.record.phase.established()?;
                return self.second_key(connection, &sa.local_id, &sa.remote_id);
            }
            Withdrawal::OtherConnection(rival) => {
                self.is_intruder(rival, connection) && !ends_anyway()
            }
            Withdrawal::VirtualAddress(address) => {
                let pool = self.before.pool_of(*address)?;
                self.has(PolicyTable::Pools, &pool.name)
            }
            Withdrawal::Algorithms(..) => self.has(PolicyTable::Algorithms, ""),
            _ => false,
        };
        is_to_blame.then(|| loss.reason.to_string())
    }
}

/// Refuses a change of the controller that cuts off the peer of a connection which it does not
/// name.
pub(crate) fn check(
    state: &impl ReadState,
    (change, review): (&Change, &Review),
    losses: &[SaLoss],
    crls: KnownCrls,
    now: UnixMillis,
) -> Result<(), Refused> {
    let suspects = Suspects::of(change, review);
    if suspects.entries.is_empty() {
        return Ok(());
    }
    let ending_anyway = LazyCell::new(|| {
        let is_undone =
            |table, name: &str| table == PolicyTable::Connections && suspects.has(table, name);
        let without = Arc::new(keep_entries(&review.after, &change.before, is_undone));
        let losses = Effects::of(state, (&change.before, &without), crls, now).losses;
        BTreeSet::from_iter(losses.iter().map(|loss| loss.record.id))
    });
    let connections = change.before.connections.iter();
    let locked_out = connections.filter_map(|c| Some((&c.name, suspects.lockout(&c.name)?)));
    let ended = losses.iter().filter(|loss| loss.is_new).filter_map(|loss| {
        let reason = suspects.blamed_for(loss, || ending_anyway.contains(&loss.record.id))?;
        Some((&loss.record.connection, reason))
    });
    match locked_out.chain(ended).next() {
        None => Ok(()),
        Some((connection, reason)) => Err(Refused::Displaces {
            connection: connection.clone(),
            reason,
        }),
    }
}
