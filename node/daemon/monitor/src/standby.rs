//! Tells the gateways which peers are silent, so that standby tunnels and other addresses are used
//! long before dead peer detection gives those peers up.

use crate::tunnel::Tunnel;
use evergate_ike::{
    policy::Policy,
    record::{ChildRecord, ChildState, Record},
};
use evergate_member::cluster::MemberContext;
use evergate_model::{InterfaceId, Marks, SaId, selector::TrafficSelector};
use std::{
    cell::LazyCell,
    collections::{BTreeMap, HashMap},
};

/// What Child SAs have in common if they carry the same packets.
type Traffic<'r> = (
    Option<InterfaceId>,
    Marks,
    &'r [TrafficSelector],
    &'r [TrafficSelector],
);

/// The Child SAs that may send, each with its traffic and its priority.
fn senders<'r>(
    policy: &'r Policy,
    record: &'r Record,
) -> impl Iterator<Item = (&'r ChildRecord, Traffic<'r>, u32)> {
    let live = (record.children().iter()).filter(|child| child.state == ChildState::Live);
    live.filter_map(|child| {
        let config = policy.connection(&record.connection)?.child(&child.name)?;
        let (local, remote) = (&child.local_ts[..], &child.remote_ts[..]);
        let traffic = (child.interface, config.marks, local, remote);
        Some((child, traffic, config.priority))
    })
}

/// Whether the packets for a site go into this one of its IKE SAs: it has the newest Child SA,
/// among those that were not cut off at their last visit.
pub(crate) fn sends(node: &MemberContext, known: &BTreeMap<SaId, Tunnel>, record: &Record) -> bool {
    let rank = |record: &Record| {
        let newest = record.children().iter().map(|child| child.created).max();
        newest.map(|at| (!known.get(&record.id).is_some_and(Tunnel::is_cut_off), at))
    };
    node.replica.read(|state| {
        let all = state.sas_for(&record.connection);
        let mut others =
            all.filter(|other| other.gateway == record.gateway && other.id != record.id);
        others.all(|other| rank(other) <= rank(record))
    })
}

pub(crate) fn go_around_silent(
    node: &MemberContext,
    policy: &Policy,
    tunnels: &[(&Record, Tunnel)],
) {
    let working = LazyCell::new(|| {
        let mut all = HashMap::<Traffic<'_>, Vec<(u32, &str)>>::new();
        for (record, _) in tunnels.iter().filter(|(_, t)| !t.verdict().is_outage) {
            for (_, traffic, priority) in senders(policy, record) {
                all.entry(traffic)
                    .or_default()
                    .push((priority, &record.connection));
            }
        }
        all
    });
    for (record, tunnel) in tunnels {
        if tunnel.is_cut_off()
            && let Some(service) = node.gateways.get(record.gateway)
        {
            // Another connection with the same priority may be another partner's.
            let has_standby = |traffic, own: u32| {
                let mut others = working.get(&traffic).into_iter().flatten();
                others.any(|(priority, name)| *priority > own || *name == record.connection)
            };
            let relieved = senders(policy, record)
                .filter(|(_, traffic, priority)| has_standby(*traffic, *priority))
                .map(|(child, ..)| child.spi_in);
            service.go_around(record.id, relieved.collect());
        }
    }
}
