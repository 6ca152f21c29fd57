//! The changes that need `force`: those that end working tunnels which they do not name.

use crate::{Change, Origin, ReadState, effects::SaLoss};
use evergate_config::{
    PolicyTable,
    changes::{self, ChangeKind, TableChange},
};
use evergate_ike::{policy::Policy, sa::Withdrawal};
use evergate_text::counted;
use std::{collections::BTreeSet, sync::Arc};

/// What a change names: connections, and the tables in which it withdraws credentials.
#[derive(Default)]
struct Named<'a> {
    connections: BTreeSet<&'a str>,
    withdrawals: BTreeSet<PolicyTable>,
}

/// The entries of one table among some changes.
fn of_table(changes: &[TableChange], table: PolicyTable) -> impl Iterator<Item = &TableChange> {
    changes.iter().filter(move |c| c.table == table.noun())
}

impl<'a> Named<'a> {
    fn by(origin: Origin, changes: &'a [TableChange]) -> Self {
        // A document removes an entry by leaving it out, which is easily done by mistake.
        let names_removals = match origin {
            Origin::Edit | Origin::User | Origin::Controller => true,
            Origin::Document | Origin::Reload => false,
            Origin::Addition | Origin::Rollback | Origin::Start | Origin::Upkeep => {
                return Self::default();
            }
        };
        let connections = of_table(changes, PolicyTable::Connections);
        let connections = connections.filter(|c| names_removals || c.kind != ChangeKind::Removed);
        let withdraws = |table: &PolicyTable| {
            let has = |kind| of_table(changes, *table).any(|change| change.kind == kind);
            let [adds, alters, removes] =
                [ChangeKind::Added, ChangeKind::Changed, ChangeKind::Removed].map(has);
            // A new authority may bring a CRL, and a new user may be disabled.
            let may_revoke = matches!(table, PolicyTable::Authorities | PolicyTable::Users);
            match removes && (adds || alters) {
                // A document like that was probably meant to be added to the table.
                true => names_removals,
                false => removes || alters || (adds && may_revoke),
            }
        };
        Self {
            connections: connections.map(|change| &change.name[..]).collect(),
            withdrawals: PolicyTable::ALL.iter().copied().filter(withdraws).collect(),
        }
    }

    fn includes(&self, loss: &SaLoss) -> bool {
        let credentials = match loss.reason {
            // A profile narrows the proposals of all connections, without naming any.
            Withdrawal::Algorithms(..) => return false,
            Withdrawal::Psk => Some(PolicyTable::Secrets),
            Withdrawal::Ppk => Some(PolicyTable::Ppks),
            Withdrawal::Certificate(_) => Some(PolicyTable::Authorities),
            Withdrawal::User
            | Withdrawal::Password
            | Withdrawal::Device
            | Withdrawal::NotAdmitted => Some(PolicyTable::Users),
            _ => None,
        };
        self.connections.contains(&loss.record.connection[..])
            || credentials.is_some_and(|table| self.withdrawals.contains(&table))
    }
}

/// Says why a change needs `force`; `None` if it does not.
pub(crate) fn objection(
    change: &Change,
    changes: &[TableChange],
    losses: &[SaLoss],
) -> Option<String> {
    // Whoever has changed or deleted an object has consented, but see `displacement`.
    if change.origin == Origin::Controller {
        return None;
    }
    if let Some(used) = changes::in_use(changes) {
        return Some(format!(
            "the new policy removes entries that are in use: {used}"
        ));
    }
    let named = Named::by(change.origin, changes);
    let mut unnamed = losses.iter().filter(|l| l.is_new && !named.includes(l));
    if let Some(first) = unnamed.next() {
        return Some(format!(
            "the change ends tunnels that it does not name: {} would lose access, first one of \
             connection {:?} ({})",
            counted(1 + unnamed.count(), "SA"),
            first.record.connection,
            first.reason
        ));
    }
    matches!(change.origin, Origin::Document | Origin::Reload)
        .then(|| left_out(&change.before, changes))?
}

/// Objects to a file that brings back the entry of a deleted object, as an earlier export does.
pub(crate) fn revival(
    state: &impl ReadState,
    change: &Change,
    changes: &[TableChange],
) -> Option<String> {
    if change.before.managed.is_empty() || change.origin != Origin::Document {
        return None;
    }
    let history =
        state.read(|state| Vec::from_iter(state.revisions().map(|r| Arc::clone(&r.policy))));
    let mut added = changes.iter().filter(|c| c.kind == ChangeKind::Added);
    added.find_map(|TableChange { table, name, .. }| {
        let key = table.parse::<PolicyTable>().ok()?.key();
        let record = history
            .iter()
            .find_map(|policy| policy.managed.get(key, name))?;
        Some(format!(
            "the file brings back the {table} {name:?}, which the Kubernetes {} no longer defines",
            record.object
        ))
    })
}

/// Objects to a connection that a file leaves out, although it has no tunnel just now. Its peers
/// would be locked out all the same, and the packets for them would leave in the clear.
fn left_out(before: &Policy, changes: &[TableChange]) -> Option<String> {
    let of_kind =
        |kind| of_table(changes, PolicyTable::Connections).filter(move |c| c.kind == kind);
    let removed = of_kind(ChangeKind::Removed).filter_map(|c| before.connection(&c.name));
    let mut enabled = removed.filter(|connection| !connection.disabled);
    // A file with new connections was probably meant to be added to the others.
    let (dropped, why) = match of_kind(ChangeKind::Added).next() {
        Some(new) => (enabled.next()?, format!("while it adds {:?}", new.name)),
        None => {
            let why = "which is meant to be always up".to_owned();
            (enabled.find(|connection| connection.always_up)?, why)
        }
    };
    let name = &dropped.name;
    Some(format!(
        "the change removes connection {name:?}, {why}, without naming it"
    ))
}

/// How a change of this origin is forced, as the end of a sentence.
pub(crate) fn advice(origin: Origin) -> &'static str {
    match origin {
        Origin::Edit | Origin::Document | Origin::Rollback => ", use --force to apply it anyway",
        Origin::Reload => ", use `evergate ctl reload --force` to apply it anyway",
        Origin::Addition | Origin::User | Origin::Controller | Origin::Start | Origin::Upkeep => "",
    }
}
