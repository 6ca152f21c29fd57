//! Replicates the kernel's connection tracking for traffic through tunnels, so that connections
//! through a stateful firewall or NAT survive a takeover.
//!
//! The other members write the entries into their kernels as they come. A takeover therefore only
//! has to write the last few. When an SA moves to a sibling, its flows change tables: the new owner
//! takes them from its copy, and the former owner removes them a little later.
//!
//! - `source`: on the owner, keeps the table like the kernel's.
//! - `tunnels`: says which gateway a flow belongs to.
//! - `replicas`: on the other members, keeps the kernel like the table.

mod replicas;
mod source;
mod tunnels;

use super::{
    Kind, RoutedNetworks,
    table::Tables,
    topic::{Stage, Topic},
};
use evergate_gateway::service::ServiceParts;
use evergate_host::conntrack::{self, Conntrack, FlowEvents, FlowKey, FlowState};
use evergate_model::GatewayId;
use ipnet::IpNet;
use replicas::Replicas;
use serde::{Deserialize, Serialize};
use source::Source;
use std::{
    io,
    os::fd::{AsFd, BorrowedFd},
    sync::Arc,
    time::Instant,
};
use tunnels::Tunnels;

evergate_catalog::limits! {
    /// Replicated flows of a member's gateways, if three quarters of `nf_conntrack_max` are more.
    /// Each takes about 200 bytes in every member's process.
    const MAX_FLOWS: usize = 2 << 20;
}

/// A replicated flow.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Flow {
    state: FlowState,
    /// The network behind a tunnel that the flow is counted for.
    network: IpNet,
}

type FlowTables = Tables<FlowKey, Flow>;

/// The number of entries that the kernel may have for the sake of replication. The rest of its
/// table is left to the host's own connections.
fn capacity() -> usize {
    // Zero stands for no limit.
    let most = conntrack::setting("max").filter(|most| *most > 0);
    most.map_or(MAX_FLOWS, |most| MAX_FLOWS.min(most as usize / 4 * 3))
}

/// The topic of connection tracking.
pub(super) struct Flows {
    source: Source,
    replicas: Replicas,
}

impl Flows {
    /// Opens the sockets.
    ///
    /// # Errors
    /// If the kernel has no netfilter sockets.
    pub(super) fn open(parts: Arc<ServiceParts>, routed: RoutedNetworks) -> io::Result<Self> {
        let kernel = Conntrack::open()?;
        let events = FlowEvents::open(kernel.port())?;
        Ok(Self {
            source: Source::new(events, Tunnels::new(parts, routed)),
            replicas: Replicas::new(kernel),
        })
    }
}

impl Topic for Flows {
    const KIND: Kind = Kind::Flows;
    const LIMIT: usize = MAX_FLOWS;
    const WANTS_LATE: bool = true;
    type Key = FlowKey;
    type Value = Flow;

    fn notifications(&self) -> Option<BorrowedFd<'_>> {
        Some(self.source.as_fd())
    }

    fn work(&mut self, tables: &mut FlowTables) -> Option<Instant> {
        let now = Instant::now();
        let arrived = self.source.follow_moves(tables, now);
        self.replicas.adopt(&arrived);
        let forgetting = self.source.forget_departed(tables, now);
        let reading = (!self.source.read(tables)).then_some(now);
        let writing = self.replicas.work(tables, now);
        // A scan would take an entry that is not written yet for a flow that has ended.
        let may_scan = reading.is_none() && !self.replicas.is_promoting();
        let scanning = may_scan.then(|| self.source.scan(tables, now)).flatten();
        self.replicas.remove(&self.source.take_overdue());
        let due = [reading, writing, scanning, forgetting];
        due.into_iter().flatten().min()
    }

    fn catch_up(&mut self, tables: &mut FlowTables) -> bool {
        let is_read = self.source.read(tables);
        self.replicas.catch_up(tables) && is_read
    }

    fn enter(&mut self, stage: Stage, gateway: GatewayId, tables: &mut FlowTables) {
        match stage {
            Stage::Acquired => self.replicas.cancel(gateway),
            // The walk would compete with the takeover for the CPU if it began earlier.
            Stage::Served => self.replicas.promote(gateway),
            Stage::Released => self.replicas.demote(gateway),
        }
        self.source.enter(stage, tables);
    }

    fn adopt_late(&mut self, entries: &mut Vec<(FlowKey, Flow)>) {
        entries.retain(|(_, flow)| self.source.admit(flow));
        let flows = Vec::from_iter(entries.iter().map(|(key, flow)| (*key, flow.state)));
        self.replicas.adopt(&flows);
    }

    fn problems(&self) -> Vec<String> {
        let all = [self.source.problem(), self.replicas.problem()];
        all.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::message::{Header, Message, Update},
        *,
    };
    use evergate_host::conntrack::{FlowTuple, ProtocolState};
    use evergate_model::wire::{decode, encode};
    use evergate_testkit::frozen::{Sample, check_samples};

    #[test]
    fn frozen_samples_are_compatible() {
        let original = FlowTuple {
            source: ([172, 20, 0, 5].into(), 40_000),
            destination: ([10, 1, 0, 9].into(), 22),
        };
        let key = FlowKey {
            original,
            protocol: 6,
            zone: 1,
        };
        let state = FlowState {
            reply: original.reversed(),
            protocol: ProtocolState::ESTABLISHED,
            is_answered: true,
            is_assured: false,
            mark: 2,
            timeout: 300,
        };
        let network = original.source.0.into();
        let changes = vec![(key, Some(Flow { state, network })), (key, None)];
        let update = |update| Message::Update(GatewayId(5), 6, update);
        let messages = [Update::Begin, Update::Changes(changes), Update::End].map(update);
        let messages = Vec::from_iter(messages.into_iter().chain([Message::Flush(7)]));
        let header = Header { kind: Kind::Flows };
        let samples: [Sample; 2] = [
            ("header", encode(&header).unwrap(), |bytes| {
                decode::<Header>(bytes).is_ok()
            }),
            ("messages", encode(&messages).unwrap(), |bytes| {
                decode::<Vec<Message<FlowKey, Flow>>>(bytes).is_ok()
            }),
        ];
        check_samples("flows", &samples).unwrap();
    }
}
