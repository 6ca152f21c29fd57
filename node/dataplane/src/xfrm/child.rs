//! The desired and observed state of a Child SA.

use super::{flows::Flows, half::Half, numbers::Numbers};
use crate::{ActivityMarker, ChildSa};
use std::{
    net::SocketAddr,
    time::{Instant, SystemTime},
};

/// A Child SA.
pub(super) struct Child {
    pub(super) sa: ChildSa,
    pub(super) flows: Flows,
    pub(super) reqid: u32,
    pub(super) numbers: Numbers,
    pub(super) inbound: Half,
    pub(super) outbound: Half,
    /// The highest number received, as far as is known.
    pub(super) edge: u64,
    activity: ActivityMarker,
    pub(super) last_inbound: Option<SystemTime>,
    /// The inbound packet count at that time.
    pub(super) packets_then: u64,
    pub(super) last_outbound: Option<SystemTime>,
    /// The outbound packet count at that time.
    pub(super) sent_then: u64,
    /// The peer's observed address, if it differs.
    pub(super) seen: Option<SocketAddr>,
    /// May send.
    pub(super) active: bool,
    /// Until this time, sends only if no other SA does.
    pub(super) gives_way: Option<Instant>,
    /// Removed, and only receives until this time.
    pub(super) leaving: Option<Instant>,
    /// Has no states while its addresses are held.
    pub(super) held: bool,
    /// Sends nothing, because its states are being replaced.
    pub(super) closed: bool,
    /// More sequence numbers have been or are about to be requested.
    pub(super) asks: bool,
}

impl Child {
    /// Creates a Child SA that has no kernel state yet.
    pub(super) fn new(sa: ChildSa, flows: Flows, reqid: u32, numbers: Numbers, edge: u64) -> Self {
        let activity = sa.activity.marker(sa.spi_in);
        // The kernel may have gone on receiving after the previous process died.
        if edge > sa.replay_edge.unwrap_or(0) {
            activity.mark();
        }
        Self {
            reqid,
            flows,
            numbers,
            inbound: Half::default(),
            outbound: Half::default(),
            edge,
            activity,
            last_inbound: None,
            packets_then: 0,
            last_outbound: None,
            sent_then: 0,
            seen: None,
            active: sa.outbound_active,
            gives_way: None,
            leaving: None,
            held: false,
            closed: false,
            asks: false,
            sa,
        }
    }

    /// Notes the highest sequence number that the kernel has received.
    pub(super) fn advance_edge(&mut self, edge: u64) {
        if edge > self.edge {
            self.edge = edge;
            self.activity.mark();
        }
    }
}
