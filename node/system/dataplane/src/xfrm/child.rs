//! The desired and observed state of a Child SA.

use super::{
    flows::ChildFlows,
    half::SaHalf,
    per_cpu::GroupSlot,
    sequence::{PacketLimits, SequenceRange},
    states::StateParams,
};
use crate::{ActivityMarker, ChildSa, PlaneError};
use netlink_packet_xfrm::state::ModifyMessage;
use std::{
    net::SocketAddr,
    time::{Instant, SystemTime},
};

/// A Child SA.
pub(super) struct XfrmChild {
    pub(super) sa: ChildSa,
    pub(super) flows: ChildFlows,
    pub(super) reqid: u32,
    /// The SA's place in a group of per-CPU SAs.
    pub(super) group: Option<GroupSlot>,
    pub(super) numbers: SequenceRange,
    pub(super) inbound: SaHalf,
    pub(super) outbound: SaHalf,
    /// The highest number received, as far as is known.
    pub(super) edge: u64,
    /// The edge at which the previous inbound state ended.
    pub(super) previous_edge: u64,
    activity: ActivityMarker,
    pub(super) last_inbound: Option<SystemTime>,
    /// The inbound packet count at that time.
    pub(super) packets_then: u64,
    pub(super) last_outbound: Option<SystemTime>,
    /// The outbound packet count at that time.
    pub(super) sent_then: u64,
    /// The peer's observed address, if it differs, and when it was last reported.
    pub(super) seen: Option<(SocketAddr, Instant)>,
    /// Whether the SA may send.
    pub(super) active: bool,
    /// Until this time, the SA sends only if no other SA does.
    pub(super) defer_until: Option<Instant>,
    /// The SA was removed, and only receives until this time.
    pub(super) leaving: Option<Instant>,
    /// The SA has no kernel states while its addresses are held.
    pub(super) held: bool,
    /// The SA sends nothing, because its kernel states are being replaced.
    pub(super) closed: bool,
    /// More sequence numbers have been or are about to be requested.
    pub(super) extension_requested: bool,
}

impl XfrmChild {
    /// Creates a Child SA that has no kernel state yet.
    pub(super) fn new(
        sa: ChildSa,
        flows: ChildFlows,
        reqid: u32,
        numbers: SequenceRange,
        edge: u64,
    ) -> Self {
        let activity = sa.activity.marker(sa.spi_in);
        // The kernel may have gone on receiving after the previous process died.
        if edge > sa.replay_edge.unwrap_or(0) {
            activity.mark();
        }
        Self {
            reqid,
            group: None,
            flows,
            numbers,
            inbound: SaHalf::default(),
            outbound: SaHalf::default(),
            edge,
            previous_edge: 0,
            activity,
            last_inbound: None,
            packets_then: 0,
            last_outbound: None,
            sent_then: 0,
            seen: None,
            active: sa.outbound_active,
            defer_until: None,
            leaving: None,
            held: false,
            closed: false,
            extension_requested: false,
            sa,
        }
    }

    /// Whether this is a per-CPU SA that no CPU sends on.
    pub(super) fn only_receives(&self) -> bool {
        self.group.is_some_and(|group| group.binding.is_none())
    }

    /// Builds the SA's outbound state with these limits.
    pub(super) fn outbound_state(
        &self,
        params: &StateParams<'_>,
        limits: PacketLimits,
    ) -> Result<ModifyMessage, PlaneError> {
        let mut message = params.outbound(limits)?;
        if let Some(group) = self.group {
            group.apply(&mut message);
        }
        Ok(message)
    }

    /// Notes the highest sequence number that the kernel has received.
    pub(super) fn advance_edge(&mut self, edge: u64) {
        if edge > self.edge {
            self.edge = edge;
            self.activity.mark();
        }
    }
}
