//! The SAs that lose their access under a policy, as the owners of their gateways will find.

use crate::{ReadState, read::PIECE};
use evergate_config::{PolicyTable, changes::TableChange};
use evergate_ike::{
    certificate::KnownCrls,
    policy::{Connection, Policy, RemoteAuth, User},
    record::{AnyPhase, Record},
    sa::{Judge, Loss, Withdrawal, labels_affected},
};
use evergate_model::UnixMillis;
use evergate_proto::admin::LostAccess;
use std::{collections::BTreeSet, fmt::Display, sync::Arc};

evergate_catalog::limits! {
    /// SAs that a change of policy lists as losing their access. Bounds the response; the others
    /// are counted.
    pub const MAX_LOSSES: usize = 1000;
}

/// An SA that must end.
pub(crate) struct SaLoss {
    pub(crate) record: Arc<Record>,
    /// Our inbound SPI, if only this Child SA must end.
    pub(crate) child: Option<u32>,
    pub(crate) reason: Withdrawal,
    /// Whether the change is the cause. Otherwise the SA's owner is about to end it anyway.
    pub(crate) is_new: bool,
}

/// The SAs that a change of the policy can affect.
pub(super) fn candidates(
    state: &impl ReadState,
    before: &Policy,
    after: &Policy,
) -> Vec<Arc<Record>> {
    if let Some(labels) = labels_affected(before, after) {
        return state.read(|state| {
            let ids = state.sas_labelled(&labels).into_iter();
            ids.filter_map(|id| state.sa(id).cloned()).collect()
        });
    }
    let mut all: Vec<Arc<Record>> = Vec::new();
    loop {
        let (count, last) = (all.len(), all.last().map(|record| record.id));
        state.read(|state| all.extend(state.sas_after(last).take(PIECE).cloned()));
        if all.len() == count {
            return all;
        }
    }
}

/// The losses among these SAs.
pub(super) fn losses(
    state: &impl ReadState,
    (before, after): (&Arc<Policy>, &Arc<Policy>),
    sas: &[Arc<Record>],
    crls: KnownCrls,
    now: UnixMillis,
) -> Vec<SaLoss> {
    if sas.is_empty() {
        return Vec::new();
    }
    // The former policy is judged without the CRLs, since these may come with the change.
    let former = judge(state, before, KnownCrls::default(), now);
    let coming = judge(state, after, crls, now);
    let mut all = Vec::new();
    for record in sas {
        let losses = coming(record);
        let is_new = !losses.is_empty() && former(record).is_empty();
        all.extend(losses.into_iter().map(|Loss { child, reason }| SaLoss {
            record: Arc::clone(record),
            child,
            reason,
            is_new,
        }));
    }
    all
}

/// Warns of the peers among these SAs whose next login would be refused, by a stricter `revocation`
/// or without a CRL's address. Their tunnels stay, so they are no losses.
pub(super) fn without_status(
    (before, after): (&Policy, &Policy),
    sas: &[Arc<Record>],
    crls: &KnownCrls,
    now: UnixMillis,
) -> Option<String> {
    let demands = |policy: &Policy, name: &str| {
        let rounds = policy
            .connection(name)
            .into_iter()
            .flat_map(Connection::remote_auths);
        Vec::from_iter(rounds.map(RemoteAuth::revocation))
    };
    let [had, has] = [before, after]
        .map(|policy| BTreeSet::from_iter(policy.authorities.iter().flat_map(|a| &a.crl_uris)));
    // What a new address serves is not known yet.
    let loses_source = has.is_subset(&had) && has != had;
    let is_refused = |sa: &&Arc<Record>| {
        (loses_source || demands(before, &sa.connection) != demands(after, &sa.connection))
            && sa.lacks_status(after, crls, now)
    };
    let peers = sas
        .iter()
        .filter(is_refused)
        .filter_map(|sa| sa.identities());
    let peers = BTreeSet::from_iter(peers.map(|(_, peer)| peer.to_string()));
    (!peers.is_empty()).then(|| {
        format!(
            "warning: the next login is refused for {}: the revocation status is unknown; see \
             `ctl doctor`, or add the CRL's address to crl_uris of the authority. Tunnels that are up stay",
            super::listed(&peers, MAX_LOSSES).1
        )
    })
}

/// A function that gives the losses of a record under a policy.
fn judge<'a>(
    state: &'a impl ReadState,
    policy: &'a Arc<Policy>,
    crls: KnownCrls,
    now: UnixMillis,
) -> impl Fn(&Record) -> Vec<Loss> {
    let judge = Judge::new(Arc::clone(policy), crls);
    let barred = state.read(|state| state.barred_under(policy));
    let users = move |name: &str| {
        if barred.contains(name) {
            return Some(User {
                disabled: true,
                ..User::default()
            });
        }
        let added = || state.read(|state| state.added_user(name).cloned());
        policy.users.get(name).cloned().or_else(added)
    };
    let owners = move |name: &str| state.read(|state| state.device_owner(name));
    move |record| judge.losses(record, &users, &owners, now)
}

/// Sorts by connection and peer.
pub fn sort(listed: &mut [LostAccess]) {
    listed.sort_by(|a, b| (&a.connection, &a.remote_id).cmp(&(&b.connection, &b.remote_id)));
}

/// Enters into the changes of gateways how many IKE SAs are at an outer address that the gateway
/// loses, and returns a warning for each such gateway. The policy still admits these SAs, so
/// nothing ends them, but their packets no longer arrive.
pub(super) fn count_stranded(
    changes: &mut [TableChange],
    before: &Policy,
    after: &Policy,
    sas: &[Arc<Record>],
) -> Vec<String> {
    let mut warnings = Vec::new();
    let of_gateways = changes
        .iter_mut()
        .filter(|c| c.table == PolicyTable::Gateways.noun());
    for change in of_gateways {
        let old = before
            .gateways
            .iter()
            .find(|gateway| gateway.name == change.name);
        let Some((old, new)) = old.and_then(|old| Some((old, after.gateway(old.id)?))) else {
            continue;
        };
        let is_stranded = |sa: &&Arc<Record>| {
            let [had, has] =
                [old, new].map(|g| g.outer.iter().any(|a| a.addr() == sa.path.local.ip()));
            sa.gateway == old.id && sa.phase.established().is_some() && had && !has
        };
        change.ike_sas = sas
            .iter()
            .filter(is_stranded)
            .count()
            .try_into()
            .unwrap_or(u32::MAX);
        if change.ike_sas > 0 {
            warnings.push(format!(
                "warning: tunnels at an address that gateway {:?} loses carry nothing until their \
                 peers connect to another address",
                old.name
            ));
        }
    }
    warnings
}

/// Describes an established SA, or its Child SA with this inbound SPI.
pub fn describe(record: &Record, child: Option<u32>, reason: &dyn Display) -> Option<LostAccess> {
    let sa = record.phase.established()?;
    Some(LostAccess {
        ike_sa: record.id.0,
        child_sa: child,
        connection: record.connection.clone(),
        remote_id: sa.remote_id.to_string(),
        user: sa
            .login
            .as_ref()
            .map(|l| l.user.clone())
            .unwrap_or_default(),
        reason: reason.to_string(),
    })
}
