//! The statistics of a Child SA, from its kernel states.
//!
//! A listing queries thousands of SAs in a row. The kernel is therefore queried on a separate
//! socket, without the lock that installs and rekeys need.

use super::{
    XfrmContext,
    child::XfrmChild,
    children::Children,
    kernel::XfrmSocket,
    monitor,
    states::{StateId, StateReport},
};
use crate::{ChildStats, DropReason, Drops};
use evergate_sync::Mutex;
use std::time::SystemTime;

/// The kernel states that a Child SA has at one moment, inbound first.
#[derive(PartialEq, Eq)]
struct Installed {
    states: [Option<StateId>; 2],
    /// Values that change when a state is replaced under the same ID: the packet counts of earlier
    /// states, and the first sequence number of the current state.
    earlier_packets: [u64; 2],
    first_number: Option<u64>,
}

impl Installed {
    fn of(child: &XfrmChild) -> Self {
        Self {
            states: [
                child.inbound.installed.then(|| StateId::inbound(&child.sa)),
                child
                    .outbound
                    .installed
                    .then(|| StateId::outbound(&child.sa)),
            ],
            earlier_packets: [child.inbound.packets, child.outbound.packets],
            first_number: child.numbers.next(0),
        }
    }

    fn ask(&self, kernel: &mut XfrmSocket) -> [Option<StateReport>; 2] {
        self.states.map(|id| kernel.state(id?).ok().flatten())
    }
}

/// Reads a Child SA's statistics.
pub(super) fn read(
    shared: &XfrmContext,
    queries: &Mutex<XfrmSocket>,
    spi_in: u32,
) -> Option<ChildStats> {
    let before = Installed::of(shared.children().get(spi_in)?);
    let mut reports = before.ask(&mut queries.lock());
    let mut children = shared.children();
    let now = Installed::of(children.get(spi_in)?);
    if now != before {
        reports = now.ask(&mut children.kernel);
    }
    absorb(&mut children, spi_in, reports)
}

/// Notes what the kernel has reported of a Child SA, and adds what is known of earlier states.
fn absorb(
    children: &mut Children,
    spi_in: u32,
    [told_in, told_out]: [Option<StateReport>; 2],
) -> Option<ChildStats> {
    let child = children.get_mut(spi_in)?;
    if let Some(report) = &told_in {
        child.advance_edge(report.edge);
        monitor::note_inbound(child, report.packets);
    }
    let received = child.inbound.totals(told_in.as_ref());
    let sent = child.outbound.totals(told_out.as_ref());
    note_outbound(child, sent.packets);
    let without_state = if child.only_receives() { 0 } else { u64::MAX };
    let counted = told_out
        .as_ref()
        .map_or(without_state, |report| report.packets);
    Some(ChildStats {
        packets_in: received.packets,
        bytes_in: received.bytes,
        packets_out: sent.packets,
        bytes_out: sent.bytes,
        last_inbound: child.last_inbound,
        last_outbound: child.last_outbound,
        next_sequence: child.numbers.next(counted),
        remaining: child.numbers.left(counted),
        replay_edge: child.edge,
        path_mtu: None,
        outbound_active: child.active,
        seen_remote: child.seen.map(|(remote, _)| remote),
        drops: Drops::of(&[
            (DropReason::Replay, received.replayed),
            (DropReason::NotAuthentic, received.forged),
        ]),
    })
}

/// Updates a Child SA's last-sent time if its packet count has grown.
pub(super) fn note_outbound(child: &mut XfrmChild, packets: u64) {
    if packets > child.sent_then {
        child.sent_then = packets;
        child.last_outbound = Some(SystemTime::now());
    }
}
