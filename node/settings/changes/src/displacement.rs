//! A Kubernetes object may end the tunnels that it defines, and any by taking access away. It may
//! not take the peer of another connection, unless it is forced.

use crate::{
    Change, ReadState, Refused, Review,
    effects::{Effects, SaLoss},
};
use evergate_config::{
    PolicyTable,
    changes::{ChangeKind, TableChange},
    keep_entries,
};
use evergate_ike::{certificate::KnownCrls, identity::IdPattern, policy::Policy};
use evergate_model::UnixMillis;
use std::{cell::LazyCell, collections::BTreeSet, net::Ipv4Addr, sync::Arc};

/// Compares the controller's change with one that lacks the entries which can take a peer: new or
/// changed connections, and new keys.
pub(crate) fn check(
    state: &impl ReadState,
    (change, review): (&Change, &Review),
    losses: &[SaLoss],
    crls: KnownCrls,
    now: UnixMillis,
) -> Result<(), Refused> {
    let suspect = |TableChange {
                       kind, table, name, ..
                   }: &TableChange| {
        let table: PolicyTable = table.parse().ok()?;
        let can_take = matches!(
            (table, kind),
            (
                PolicyTable::Connections,
                ChangeKind::Added | ChangeKind::Changed
            ) | (PolicyTable::Secrets, ChangeKind::Added)
        );
        can_take.then(|| (table, name.clone()))
    };
    let suspects = &BTreeSet::from_iter(review.changes.iter().filter_map(suspect)) - &change.forced;
    let (before, after) = (&change.before, &review.after);
    let without = LazyCell::new(|| {
        let is_suspect = |table, name: &str| suspects.contains(&(table, name.to_owned()));
        Arc::new(keep_entries(after, before, is_suspect))
    });
    let is_untouched = |name: &str| PolicyTable::Connections.is_unchanged(name, before, after);

    // The controller tries again at each change, so this must not depend on a tunnel being up.
    let keys = suspects
        .iter()
        .filter(|(table, _)| *table == PolicyTable::Secrets);
    let keys = keys.filter_map(|(_, name)| after.secrets.get(name));
    for peer in keys.flat_map(|key| &key.ids).filter_map(IdPattern::exact) {
        let connections = before.connections.for_identity(peer);
        for connection in connections.filter(|c| is_untouched(&c.name)) {
            let own = connection.own_identity(0, Ipv4Addr::UNSPECIFIED.into());
            let key_in = |policy: &Policy| policy.secret(&own, peer).cloned();
            if key_in(&without).is_some_and(|former| key_in(after) != Some(former)) {
                return Err(Refused::Displaces {
                    connection: connection.name.clone(),
                    reason: "it has another key".to_owned(),
                });
            }
        }
    }

    let unnamed = losses
        .iter()
        .filter(|l| l.is_new && is_untouched(&l.record.connection));
    let anyway = LazyCell::new(|| {
        let losses = Effects::of(state, (before, &without), crls, now).losses;
        BTreeSet::from_iter(losses.iter().map(|loss| loss.record.id))
    });
    let mut displaced = unnamed.filter(|loss| !anyway.contains(&loss.record.id));
    displaced.next().map_or(Ok(()), |loss| {
        Err(Refused::Displaces {
            connection: loss.record.connection.clone(),
            reason: loss.reason.to_string(),
        })
    })
}
