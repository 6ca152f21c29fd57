//! Opens ESP packets, and checks their content against the Child SA (RFC 4301 §5.2).

use super::{
    RecvMeta, RxVerdict,
    fast_path::forward,
    fragments,
    tun_writer::{TunWriter, deliver},
};
use crate::{
    DatagramKind, DropReason, PlaneEvent, Via,
    tap::{MaybeTapped, PendingFrame, Tapped},
    userspace::{
        child::UserspaceChild,
        context::{BatchTime, PlaneContext},
        fast_path::Forwarder,
        tx::query_path_mtu,
    },
};
use evergate_esp::{
    EspOpenError, VerifiedPacket,
    alias::PeerEnd,
    icmp, mss,
    packet::{self, InnerPacket},
    protocol, transport, tunnel,
};
use evergate_model::{Transport, rights::Way};
use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
};

/// A Child SA that was looked up in this batch.
#[derive(Clone)]
pub(super) struct CachedChild {
    pub(super) child: Arc<UserspaceChild>,
    /// The peer's address as seen in this batch.
    pub(super) remote: Option<SocketAddr>,
}

impl CachedChild {
    pub(super) fn new(child: Arc<UserspaceChild>) -> Self {
        Self {
            child,
            remote: None,
        }
    }
}

/// Context for the ESP packets of a batch once they are decrypted. They must come in the order of
/// their arrival.
pub(super) struct Receiver<'a> {
    pub(super) shared: &'a PlaneContext,
    pub(super) clock: &'a BatchTime,
    pub(super) tapped: &'a Option<Tapped>,
    /// Set for packets from the fast path, whose content may leave by the fast path too.
    pub(super) forwarder: Option<&'a mut Forwarder>,
}

impl Receiver<'_> {
    /// Checks and delivers the content of a packet, or counts the packet as dropped. `captured` is
    /// the copy from before [`decrypt`].
    #[inline]
    pub(super) fn receive<'p>(
        &mut self,
        last: &mut CachedChild,
        (kind, meta): (DatagramKind, &RecvMeta),
        decrypted: Result<(VerifiedPacket, &'p mut [u8]), DropReason>,
        captured: Option<PendingFrame>,
        tun_writer: &mut TunWriter<'p>,
    ) -> RxVerdict {
        let Self {
            shared,
            clock,
            tapped,
            ..
        } = *self;
        // A successor may be accepting the same packets, or the SA may have been withdrawn.
        let opened = match last.child.gate.is_open(clock.boot) {
            true => {
                decrypted.and_then(|esp| open(shared, last, clock, meta, kind.transport(), esp))
            }
            false => Err(DropReason::NoLease),
        };
        if let Some(captured) = captured {
            captured.opened(tapped.as_ref(), opened.as_ref().err().copied());
        }
        let child = &last.child;
        let content = match opened {
            Ok(content) => content,
            Err(reason) => {
                child.dropped(reason, &shared.traffic);
                return match reason {
                    DropReason::NotAuthentic
                    | DropReason::MalformedOuter
                    | DropReason::WespMismatch => RxVerdict::Invalid,
                    _ => RxVerdict::Inconclusive,
                };
            }
        };
        if child.confirm_by_peer() {
            shared.tables.promote(child);
        }
        let via = Via::number(meta.via);
        if child.via.load(Ordering::Relaxed) != via {
            child.via.store(via, Ordering::Relaxed);
            shared.directory.note_arrival(child.spi_in, meta.via);
        }
        let forwarder = self.forwarder.as_deref_mut();
        if let Some(packet) = forward(forwarder, (shared, clock), child, &content) {
            tapped.clear(child.spi_in, false, packet, None);
            return RxVerdict::Authentic;
        }
        let delivery = Delivery {
            shared,
            child,
            clock,
            tapped,
        };
        delivery.deliver(content, tun_writer);
        RxVerdict::Authentic
    }
}

/// The decrypted content of an ESP packet.
pub(super) enum Decrypted<'p> {
    /// A whole packet.
    Inside(&'p mut [u8], InnerPacket),
    /// A transport-mode packet with a rebuilt IP header.
    Restored(Vec<u8>),
    /// A packet, and the fragments that are to be delivered in its place.
    Fragments(&'p [u8], Vec<Vec<u8>>),
    /// An AGGFRAG payload, whose packets are yet to be checked, and its sequence number.
    Aggregate(&'p mut [u8], u64),
}

/// Context for delivering the content of a Child SA's packets.
pub(super) struct Delivery<'a> {
    pub(super) shared: &'a PlaneContext,
    pub(super) child: &'a Arc<UserspaceChild>,
    pub(super) clock: &'a BatchTime,
    pub(super) tapped: &'a Option<Tapped>,
}

impl Delivery<'_> {
    #[inline]
    pub(super) fn deliver<'p>(&self, content: Decrypted<'p>, tun_writer: &mut TunWriter<'p>) {
        let Self { shared, child, .. } = *self;
        let capture = |packet: &[u8]| self.tapped.clear(child.spi_in, false, packet, None);
        match content {
            Decrypted::Inside(packet, inner) => {
                capture(packet);
                tun_writer.put(shared, child, packet, &inner);
            }
            Decrypted::Restored(packet) => {
                capture(&packet);
                deliver(shared, child, &packet);
            }
            Decrypted::Fragments(packet, due) => {
                capture(packet);
                due.iter().for_each(|one| deliver(shared, child, one));
            }
            Decrypted::Aggregate(payload, seq) => self.aggregate(payload, seq, tun_writer),
        }
    }
}

/// Verifies and decrypts a packet in place. Changes nothing else, so any thread may do it.
pub(super) fn decrypt(
    child: &UserspaceChild,
    packet: &mut [u8],
) -> Result<VerifiedPacket, DropReason> {
    child.inbound.decrypt(packet).map_err(drop_reason)
}

fn drop_reason(error: EspOpenError) -> DropReason {
    match error {
        EspOpenError::Malformed => DropReason::MalformedOuter,
        EspOpenError::Replayed(_) => DropReason::Replay,
        EspOpenError::Integrity => DropReason::NotAuthentic,
        EspOpenError::Padding => DropReason::MalformedPayload,
    }
}

/// Accepts a decrypted packet and returns its content, ready for the kernel.
fn open<'p>(
    shared: &PlaneContext,
    last: &mut CachedChild,
    clock: &BatchTime,
    meta: &RecvMeta,
    by: Option<Transport>,
    (verified, packet): (VerifiedPacket, &'p mut [u8]),
) -> Result<Decrypted<'p>, DropReason> {
    let child = &last.child;
    let opened = child
        .inbound
        .accept(verified, packet)
        .map_err(drop_reason)?;
    child.last_inbound.set(clock.unix_ms);
    child.activity.mark();
    if let Some(transport) = by
        && last.remote != Some(meta.remote)
    {
        note_remote(shared, child, (meta.remote, transport), opened.seq, clock);
        last.remote = Some(meta.remote);
    }
    if opened.is_dummy() {
        return Err(DropReason::Dummy);
    }
    let payload = &mut packet[opened.payload.clone()];
    if let Some(ends) = &child.transport {
        let protocol = opened.next_header;
        let class = meta.traffic_class;
        let restored = transport::restore(payload, protocol, ends, class);
        let mut restored = restored.map_err(|_| DropReason::MalformedPayload)?;
        let inner = packet::parse(&restored).map_err(|_| DropReason::MalformedPayload)?;
        if !admits(child, &restored, &inner) {
            return Err(DropReason::SelectorMismatch);
        }
        child.permit(Way::FromClient, (&restored, &inner), clock.boot)?;
        clamp(shared, child, clock, &mut restored, &inner);
        return Ok(Decrypted::Restored(restored));
    }
    // An SA carries AGGFRAG payloads or none (RFC 9347 §2.3).
    match &child.iptfs {
        None if packet::next_header(payload) == Some(opened.next_header) => tunnelled(
            shared,
            child,
            clock,
            payload,
            opened.seq,
            meta.traffic_class,
        ),
        Some(_) if opened.next_header == protocol::AGGFRAG => {
            Ok(Decrypted::Aggregate(payload, opened.seq))
        }
        _ => Err(DropReason::MalformedPayload),
    }
}

/// Checks a packet that came through a tunnel, in an ESP packet with this sequence number and outer
/// traffic class, and makes it ready for the kernel.
#[inline]
pub(super) fn tunnelled<'p>(
    shared: &PlaneContext,
    child: &UserspaceChild,
    clock: &BatchTime,
    payload: &'p mut [u8],
    seq: u64,
    traffic_class: u8,
) -> Result<Decrypted<'p>, DropReason> {
    child.translate(payload, PeerEnd::Source);
    let inner = packet::parse(payload).map_err(|_| DropReason::MalformedPayload)?;
    // Any trailing bytes are traffic flow confidentiality padding (RFC 4303 §2.7).
    let payload = &mut payload[..inner.total_len];
    let is_admitted = admits(child, payload, &inner);
    if (!is_admitted && !fragments::may_follow(child, &inner))
        || child.is_hidden_by_alias(inner.selectors.source)
    {
        return Err(DropReason::SelectorMismatch);
    }
    child.permit(Way::FromClient, (payload, &inner), clock.boot)?;
    let crossed = tunnel::inwards(child.headers, payload, traffic_class);
    crossed.map_err(|_| DropReason::Ecn)?;
    if child.has_ports {
        let checked = (&*payload, &inner, is_admitted);
        if let Some(due) = fragments::due(shared, child, checked, seq, clock) {
            return Ok(Decrypted::Fragments(payload, due));
        }
    }
    clamp(shared, child, clock, payload, &inner);
    Ok(Decrypted::Inside(payload, inner))
}

/// Whether a packet matches its Child SA's selectors, or is an ICMP error about a packet sent on
/// that SA (RFC 4301 §6.2). A router behind a site may have any address. A client has only its own
/// address, by which the rules for its pool recognise it.
fn admits(child: &UserspaceChild, packet: &[u8], inner: &InnerPacket) -> bool {
    let is_from_peer = || {
        child
            .inbound
            .selectors()
            .match_inbound_hosts(&inner.selectors)
    };
    child.inbound.admits(&inner.selectors)
        || icmp::reply_selectors(packet, inner).is_some_and(|answers| {
            child.inbound.admits(&answers) && (!child.peer_is_client || is_from_peer())
        })
}

/// Clamps the TCP MSS. Each side's announcement limits the other's segments, so both directions are
/// clamped.
fn clamp(
    shared: &PlaneContext,
    child: &UserspaceChild,
    clock: &BatchTime,
    packet: &mut [u8],
    inner: &InnerPacket,
) {
    if mss::is_syn(packet, inner) {
        let path = child.path.load();
        let mtu = shared
            .paths
            .mtu(&path, clock.ms, || query_path_mtu(shared, &path));
        let limit = child.max_inner(&path.outer, mtu);
        mss::clamp(packet, limit.min(shared.device_mtu(child)));
    }
}

/// Reports a changed peer address. Only the newest packet counts, so a reordered packet from an old
/// address is ignored. No packet counts if it could be a replay (RFC 7296 §2.23).
fn note_remote(
    shared: &PlaneContext,
    child: &UserspaceChild,
    (remote, transport): (SocketAddr, Transport),
    seq: u64,
    clock: &BatchTime,
) {
    let is_newest = child.inbound.refuses_replays() && seq >= child.inbound.right_edge();
    let path = child.path.load();
    // strongSwan can give each per-CPU SA a source port of its own, at which it does not listen.
    let has_own_port = child.per_cpu.as_ref().is_some_and(|group| group.has_cpu())
        && path.seen() != Some(path.outer.remote);
    if !is_newest || !path.saw(remote, clock.ms) || has_own_port {
        return;
    }
    // Advisory: a later packet repeats the event.
    let _ = shared.events.emit(PlaneEvent::PeerMoved {
        spi_in: child.spi_in,
        remote,
        transport,
    });
}
