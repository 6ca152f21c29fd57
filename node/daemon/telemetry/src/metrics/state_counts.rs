//! Counts the SAs and leases of the replicated state. Every member reports those of the whole
//! cluster, so the figures outlast any of them.

use super::writer::MetricWriter;
use evergate_cluster::Replica;
use evergate_ike::{
    policy::{Policy, Pool, StartAction},
    record::{ChildState, Phase, Record},
};
use evergate_model::SaId;
use evergate_state::State;
use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc};

/// Number of records or leases read in one turn. Nothing is applied during a turn, which takes
/// tens of microseconds.
const TURN: usize = 256;

/// Visits all records, without holding the state meanwhile. One that is written during the walk may
/// be seen before or after the change.
pub(super) fn each_record(replica: &Replica, mut visit: impl FnMut(&Arc<Record>)) {
    let mut last: Option<SaId> = None;
    loop {
        let read = |state: &State| state.sas_after(last).take(TURN).cloned().collect();
        let turn: Vec<Arc<Record>> = replica.read_piece(read);
        let Some(end) = turn.last() else { return };
        last = Some(end.id);
        turn.iter().for_each(&mut visit);
    }
}

/// Visits all leased addresses in the same way.
pub(super) fn each_lease(replica: &Replica, mut visit: impl FnMut(IpAddr)) {
    let mut last = None;
    loop {
        let read = |state: &State| state.leases_after(last).take(TURN).map(|l| l.0).collect();
        let turn: Vec<IpAddr> = replica.read_piece(read);
        let Some(end) = turn.last() else { return };
        last = Some(*end);
        turn.into_iter().for_each(&mut visit);
    }
}

/// The SAs of one connection.
struct ConnectionCounts<'p> {
    established: u64,
    /// The Child SAs that send, and the `start_action`, by the child's name.
    children: BTreeMap<&'p str, (u64, StartAction)>,
}

/// Counts for everything that is configured, and for nothing else: peers cannot add series.
pub(super) struct StateCounts<'p> {
    connections: BTreeMap<&'p str, ConnectionCounts<'p>>,
    pools: Vec<(&'p Pool, u64)>,
    connecting: u64,
    half_open: u64,
    established: u64,
}

impl<'p> StateCounts<'p> {
    pub(super) fn new(policy: &'p Policy) -> Self {
        let connections = policy.connections.iter().map(|connection| {
            let children = connection.children.iter();
            let children = children.map(|child| (&child.name[..], (0, child.start_action)));
            let counts = ConnectionCounts {
                established: 0,
                children: children.collect(),
            };
            (&connection.name[..], counts)
        });
        Self {
            connections: connections.collect(),
            pools: policy
                .pools
                .iter()
                .filter(|pool| pool.dhcp.is_none())
                .map(|pool| (pool, 0))
                .collect(),
            connecting: 0,
            half_open: 0,
            established: 0,
        }
    }

    pub(super) fn count(&mut self, record: &Record) {
        let is_current = u64::from(record.identities().is_some());
        match record.phase {
            Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_) => {
                self.connecting += 1
            }
            Phase::HalfOpen(_) => self.half_open += 1,
            Phase::Established(_) => self.established += is_current,
            Phase::Closed(_) => {}
        }
        let Some(counts) = self.connections.get_mut(&record.connection[..]) else {
            return;
        };
        counts.established += is_current;
        for child in record.children() {
            if let Some((live, _)) = counts.children.get_mut(&child.name[..]) {
                *live += u64::from(child.state == ChildState::Live);
            }
        }
    }

    pub(super) fn count_lease(&mut self, address: IpAddr) {
        // IPv4 addresses sort before all of IPv6, so a range holds one family only.
        let has = |pool: &Pool| (pool.first..=pool.last).contains(&address);
        if let Some((_, leased)) = self.pools.iter_mut().find(|(pool, _)| has(pool)) {
            *leased += 1;
        }
    }

    pub(super) fn write(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let states = [
            ("connecting", self.connecting),
            ("half_open", self.half_open),
            ("established", self.established),
        ];
        let states = states.map(|(state, n)| ([("state", state)], n));
        writer.gauges("ike_sas", "IKE SAs of the cluster, by state.", states)?;
        let connections = self.connections.iter();
        writer.gauges(
            "connection_ike_sas",
            "Established IKE SAs of a connection, in the cluster.",
            connections.map(|(name, counts)| ([("connection", *name)], counts.established)),
        )?;
        writer.gauges(
            "child_up",
            "Whether a configured child has a Child SA, in the cluster.",
            self.children().map(|(labels, n)| (labels, n.min(1))),
        )?;
        let help = "Child SAs of a configured child, in the cluster.";
        writer.gauges("child_sas", help, self.children())?;
        let pools = || {
            self.pools
                .iter()
                .map(|(pool, leased)| ([("pool", &pool.name[..])], pool.size() as f64, *leased))
        };
        let sizes = pools().map(|(labels, size, _)| (labels, size));
        writer.gauges("pool_addresses", "Addresses of a pool.", sizes)?;
        let free = pools().map(|(labels, size, leased)| (labels, size - leased as f64));
        writer.gauges(
            "pool_free_addresses",
            "Addresses of a pool that are not leased.",
            free,
        )
    }

    fn children(&self) -> impl Iterator<Item = ([(&str, &str); 3], u64)> {
        self.connections.iter().flat_map(|(connection, counts)| {
            counts.children.iter().map(move |(child, (live, action))| {
                let action = match action {
                    StartAction::None => "none",
                    StartAction::Trap => "trap",
                    StartAction::Start => "start",
                };
                let labels = [
                    ("connection", *connection),
                    ("child", *child),
                    ("start_action", action),
                ];
                (labels, *live)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn a_lease_counts_for_its_pool_only() {
        let text =
            "[pools.a]\naddrs = '10.9.0.1-10.9.0.20'\n[pools.b]\naddrs = '::1-::ffff:ffff'\n";
        let policy = evergate_config::parse(text, Path::new(".")).unwrap().policy;
        let mut state_counts = StateCounts::new(&policy);
        for address in ["10.9.0.1", "10.9.0.20", "10.9.0.21", "::7"] {
            state_counts.count_lease(address.parse().unwrap());
        }
        let pools: Vec<_> = state_counts
            .pools
            .iter()
            .map(|(p, n)| (p.size() as f64, *n))
            .collect();
        assert_eq!(pools, [(20.0, 2), (f64::from(u32::MAX), 1)]);
    }
}
