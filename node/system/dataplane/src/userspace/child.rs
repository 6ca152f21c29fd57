//! A Child SA in the plane.

use crate::{
    ActivityMarker, ChildSa, ChildStats, DropReason, Encapsulation, Gate, OuterEndpoints,
    PlaneError,
    counters::{Counter, TrafficCounters},
    userspace::{
        direction::ThreadRole, iptfs::Iptfs, path::PeerPath, per_cpu::GroupSlot,
        reserve::ReservationMeter, sender_lock::SenderLock, steering::Steering, wesp,
    },
};
use arc_swap::{ArcSwap, ArcSwapOption};
use evergate_esp::{
    InboundSa, Key, OutboundSa, ReplayWindow, Selectors, aggfrag,
    alias::{self, PeerEnd},
    mtu,
    packet::{Fragment, InnerPacket, is_source_routed},
    prefetch, prefetch_prefix,
    transport::TransportAddresses,
    wesp::Carrier,
};
use evergate_model::{
    HeaderPolicy, Mode,
    alias::Aliases,
    rights::{Payload, Rights, Way},
};
use std::{
    borrow::Cow,
    mem::offset_of,
    net::IpAddr,
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU16, Ordering},
    },
    time::{Duration, SystemTime},
};

/// Length of a TCP header with timestamps, and of the length before each message (RFC 9329 §3).
const TCP_AND_LENGTH: usize = 20 + 12 + 2;

/// A Child SA. The field order is fixed to keep the per-packet fields together.
#[repr(C)]
pub(crate) struct UserspaceChild {
    pub(crate) spi_in: u32,
    /// Whether this SA defers to another sending Child SA, as long as one exists.
    pub(crate) deferring: AtomicBool,
    /// Whether the SA is in the SPD. Statistics read this, so that they need no lock.
    pub(crate) sending: AtomicBool,
    /// Whether the SA is only preinstalled; see [`crate::StandbyPlane`].
    pub(crate) preinstalled: AtomicBool,
    /// The way of the last authentic packet; see [`crate::Via::number`].
    pub(crate) via: AtomicU16,
    pub(crate) sender: SenderLock,
    pub(crate) headers: HeaderPolicy,
    /// Whether the SA's selectors name ports, which only the first fragment of a packet has.
    pub(crate) has_ports: bool,
    /// See [`ChildSa::peer_is_client`].
    pub(crate) peer_is_client: bool,
    /// Whether the SA's packets are wrapped (WESP).
    pub(crate) wesp: bool,
    /// Boxed, because few SAs have any.
    steering: Option<Box<Steering>>,
    /// The endpoint addresses in transport mode. Boxed, because few SAs use it.
    pub(crate) transport: Option<Box<TransportAddresses>>,
    /// See [`ChildSa::aliases`]. Boxed likewise.
    aliases: Option<Box<Aliases>>,
    /// The SA's place in a group of per-CPU SAs. Boxed, because few SAs are in a group.
    pub(crate) per_cpu: Option<Box<GroupSlot>>,
    /// The state of IP-TFS mode. Boxed likewise.
    pub(crate) iptfs: Option<Box<Iptfs>>,
    pub(crate) path: ArcSwap<PeerPath>,
    /// See [`ChildSa::rights`].
    pub(crate) rights: ArcSwapOption<Rights>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) traffic: TrafficCounters,
    /// Unix milliseconds; 0 for never.
    pub(crate) last_inbound: Counter,
    pub(crate) activity: ActivityMarker,
    /// Unix milliseconds; 0 for never.
    pub(crate) last_outbound: Counter,
    pub(crate) reserve: ReservationMeter,
    pub(crate) outbound: OutboundSa,
    pub(crate) inbound: InboundSa,
    /// Preferred source address for routes to the peer's networks.
    pub(crate) source_hint: OnceLock<IpAddr>,
    /// Creation time; see [`ChildSa::created_at`].
    pub(crate) created_at: u64,
}

/// Returns both transport-mode endpoint addresses, as seen by this host (from the selectors) and as
/// seen by the peer.
fn ends(sa: &ChildSa) -> Option<TransportAddresses> {
    let Mode::Transport(seen) = sa.mode else {
        return None;
    };
    Some(TransportAddresses {
        local: sa.local_ts.first()?.start,
        remote: sa.remote_ts.first()?.start,
        local_at_peer: seen.local,
        remote_at_peer: seen.remote,
    })
}

/// The fields that are copied between headers. An outer packet of IP-TFS corresponds to no single
/// inner packet, and must reveal nothing about the inner packets (RFC 9347 §2.2.5, §3.1).
fn headers(sa: &ChildSa) -> HeaderPolicy {
    match sa.mode.is_iptfs() {
        true => HeaderPolicy {
            dscp_out: false,
            dscp_in: false,
            ecn: false,
            ..sa.headers
        },
        false => sa.headers,
    }
}

impl UserspaceChild {
    pub(crate) fn new(sa: &ChildSa) -> Result<Self, PlaneError> {
        if sa.spi_in < 256 || sa.spi_out < 256 {
            return Err(PlaneError::SpiReserved(sa.spi_in.min(sa.spi_out)));
        }
        let key = |material: &[u8]| Key::new(sa.cipher, material).map_err(|_| PlaneError::Key);
        let window = match sa.replay_window {
            0 => ReplayWindow::off(),
            size => ReplayWindow::new(size as usize),
        };
        if let Some(edge) = sa.replay_edge {
            window.resume_from(edge);
        }
        let selectors = Selectors {
            local: sa.local_ts.iter().copied().collect(),
            remote: sa.remote_ts.iter().copied().collect(),
        };
        let steering = Some(Steering::of(sa)).filter(|s| *s != Steering::default());
        let child = Self {
            spi_in: sa.spi_in,
            has_ports: selectors.have_ports(),
            peer_is_client: sa.peer_is_client,
            wesp: sa.wesp,
            steering: steering.map(Box::new),
            inbound: InboundSa::new(sa.spi_in, key(&sa.key_in)?, sa.esn, selectors, window),
            outbound: OutboundSa::new(sa.spi_out, key(&sa.key_out)?, sa.esn)
                .with_iv_field(*crate::random::IV_FIELD),
            headers: headers(sa),
            iptfs: match sa.mode {
                Mode::Iptfs(settings) => Some(Box::new(Iptfs::new(settings))),
                Mode::Tunnel | Mode::Transport(_) => None,
            },
            transport: ends(sa).map(Box::new),
            aliases: (!sa.aliases.is_empty()).then(|| Box::new(sa.aliases.clone())),
            per_cpu: None,
            rights: ArcSwapOption::new(sa.rights.clone()),
            gate: Arc::clone(&sa.gate),
            traffic: TrafficCounters::default(),
            reserve: ReservationMeter::default(),
            last_inbound: Counter::default(),
            activity: sa.activity.marker(sa.spi_in),
            last_outbound: Counter::default(),
            deferring: AtomicBool::new(false),
            sending: AtomicBool::new(false),
            preinstalled: AtomicBool::new(false),
            via: AtomicU16::new(0),
            source_hint: OnceLock::new(),
            created_at: sa.created_at,
            sender: SenderLock::default(),
            path: ArcSwap::new(PeerPath::new(sa.outer)),
        };
        if !sa.reservation.is_empty() {
            child.extend(sa.reservation.clone())?;
        }
        Ok(child)
    }

    /// Whether packets can use the SA, which is the case unless it is only preinstalled.
    #[inline]
    pub(crate) fn is_installed(&self) -> bool {
        !self.preinstalled.load(Ordering::Acquire)
    }

    /// The SA's interface, marks and priority.
    pub(crate) fn steering(&self) -> Steering {
        self.steering.as_deref().copied().unwrap_or_default()
    }

    pub(crate) fn extend(&self, range: Range<u64>) -> Result<(), PlaneError> {
        if range.is_empty() {
            return Err(PlaneError::Reservation(range));
        }
        self.outbound
            .extend(range.clone())
            .map_err(|_| PlaneError::Reservation(range.clone()))?;
        self.reserve.extended(range.end - range.start);
        Ok(())
    }

    /// Switches to a new path and discards what was learnt about the old one.
    pub(crate) fn move_to(&self, outer: OuterEndpoints) {
        self.path.store(PeerPath::new(outer));
    }

    /// Prefetches the fields that packets in this direction need.
    pub(crate) fn fetch(&self, direction: ThreadRole) {
        prefetch_prefix(self, offset_of!(Self, outbound));
        match direction {
            ThreadRole::Out | ThreadRole::Pacer => self.outbound.fetch(),
            ThreadRole::In | ThreadRole::Tcp => self.inbound.fetch(),
        }
    }

    /// Prefetches the data that those fields point to.
    pub(crate) fn warm(&self, direction: ThreadRole) {
        match direction {
            ThreadRole::Out | ThreadRole::Pacer => self.outbound.warm(),
            ThreadRole::In | ThreadRole::Tcp => self.inbound.warm(),
        }
        prefetch(&**self.path.load());
        if let Some(rights) = &*self.rights.load() {
            prefetch(&**rights);
        }
    }

    /// Checks a packet against the SA's rights, and charges its bytes to the SA's rate. `now` is
    /// the time since the machine started.
    #[inline]
    pub(crate) fn permit(
        &self,
        way: Way,
        (packet, inner): (&[u8], &InnerPacket),
        now: Duration,
    ) -> Result<(), DropReason> {
        let Some(rights) = &*self.rights.load() else {
            return Ok(());
        };
        let other = match way {
            Way::FromClient => inner.selectors.destination,
            Way::ToClient => inner.selectors.source,
        };
        let payload = match inner.fragment {
            _ if is_source_routed(packet, inner) => Payload::SourceRouted,
            Fragment::Later => Payload::Later(
                other
                    .is_ipv4()
                    .then(|| usize::from(u16::from_be_bytes([packet[6], packet[7]]) & 0x1fff) * 8),
            ),
            _ => Payload::Start(&packet[inner.upper_offset..inner.total_len]),
        };
        if !rights.allow(way, other, inner.selectors.protocol, payload) {
            return Err(DropReason::AccessDenied);
        }
        match &rights.policer {
            Some(policer) if !policer.admits(way, inner.total_len, now) => {
                Err(DropReason::OverRate)
            }
            _ => Ok(()),
        }
    }

    /// Exchanges the peer's address in an inner packet and its alias, if it has one.
    #[inline]
    pub(crate) fn translate(&self, packet: &mut [u8], end: PeerEnd) {
        if let Some(aliases) = &self.aliases {
            alias::translate(packet, end, aliases);
        }
    }

    /// Whether an address on our side lies in a network that has an alias. It then stands for no
    /// host of the peer, although selectors of everything contain it.
    #[inline]
    pub(crate) fn is_hidden_by_alias(&self, remote: IpAddr) -> bool {
        let aliases = self.aliases.as_deref();
        aliases.is_some_and(|all| all.iter().any(|one| one.real.contains(&remote)))
    }

    /// An outbound packet as the peer must get it. The original is kept for a retry on another SA.
    pub(crate) fn for_peer<'p>(&self, packet: &'p [u8]) -> Cow<'p, [u8]> {
        let mut packet = Cow::Borrowed(packet);
        if self.aliases.is_some() {
            self.translate(packet.to_mut(), PeerEnd::Destination);
        }
        packet
    }

    /// The largest inner packet for this path MTU.
    pub(crate) fn max_inner(&self, outer: &OuterEndpoints, path_mtu: u32) -> usize {
        if let Some(iptfs) = &self.iptfs {
            return match iptfs.settings.fragmentation {
                true => usize::MAX,
                false => self
                    .max_aggregate(outer, path_mtu)
                    .saturating_sub(aggfrag::HEADER_LEN),
            };
        }
        // In transport mode the inner size includes the IP header, which stays outside ESP.
        let outside = match &self.transport {
            None => 0,
            Some(ends) if ends.local.is_ipv4() => mtu::OuterFamily::V4.header_len(),
            Some(_) => mtu::OuterFamily::V6.header_len(),
        };
        outside + self.max_covered(outer, path_mtu)
    }

    /// The largest AGGFRAG payload for this path MTU.
    pub(crate) fn max_aggregate(&self, outer: &OuterEndpoints, path_mtu: u32) -> usize {
        let size = self.iptfs.as_ref().map(|iptfs| iptfs.packet_size(path_mtu));
        self.max_covered(outer, size.unwrap_or(path_mtu))
    }

    /// The largest payload of ESP for this path MTU.
    fn max_covered(&self, outer: &OuterEndpoints, path_mtu: u32) -> usize {
        let family = mtu::OuterFamily::of(outer.remote.ip());
        let cipher = self.outbound.key().cipher();
        let wrapper = wesp::outbound(self, outer).map_or(0, Carrier::wrapper_len);
        let path_mtu = (path_mtu as usize).saturating_sub(wrapper);
        match outer.encapsulation {
            Encapsulation::None => mtu::max_inner(path_mtu, cipher, family, false),
            Encapsulation::Udp => mtu::max_inner(path_mtu, cipher, family, true),
            // Limit packets to one segment. The stream could carry larger ones, but a lost segment
            // would then delay two packets (RFC 9329 §9.4).
            Encapsulation::Tcp(_) => mtu::max_inner(
                path_mtu.saturating_sub(TCP_AND_LENGTH),
                cipher,
                family,
                false,
            ),
        }
    }

    /// Returns true, once, when the peer sends on this SA while it still defers to another. That
    /// proves the peer has installed it, so the SA it replaces is obsolete (RFC 7296 §2.8).
    pub(crate) fn confirm_by_peer(&self) -> bool {
        self.deferring.load(Ordering::Relaxed) && self.deferring.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn dropped(&self, reason: DropReason, plane: &TrafficCounters) {
        self.dropped_many(reason, 1, plane);
    }

    pub(crate) fn dropped_many(&self, reason: DropReason, packets: usize, plane: &TrafficCounters) {
        self.traffic.dropped_many(reason, packets);
        plane.dropped_many(reason, packets);
    }

    /// The highest sequence number that was received.
    pub(crate) fn replay_edge(&self) -> u64 {
        self.inbound.right_edge()
    }

    pub(crate) fn stats(&self) -> ChildStats {
        let path = self.path.load();
        let remaining = self.outbound.remaining();
        ChildStats {
            packets_in: self.traffic.packets_in.get(),
            bytes_in: self.traffic.bytes_in.get(),
            packets_out: self.traffic.packets_out.get(),
            bytes_out: self.traffic.bytes_out.get(),
            last_inbound: time(self.last_inbound.get()),
            last_outbound: time(self.last_outbound.get()),
            next_sequence: (remaining > 0).then(|| self.outbound.peek_seq()),
            remaining,
            replay_edge: self.replay_edge(),
            path_mtu: path.last_mtu(),
            outbound_active: self.sending.load(Ordering::Relaxed),
            seen_remote: path.seen(),
            drops: self.traffic.drops(),
        }
    }
}

fn time(unix_ms: u64) -> Option<SystemTime> {
    (unix_ms > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms))
}

#[cfg(test)]
pub(crate) mod tests;
