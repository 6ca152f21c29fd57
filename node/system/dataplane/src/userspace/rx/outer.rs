//! Dispatches each received datagram to a hold, to IKE, or to its Child SA.

use super::{
    handoff::Reader,
    inner::{CachedChild, Receiver, decrypt},
    spread::Submitter,
    tun_writer::TunWriter,
};
use crate::{
    DatagramKind, DropReason, HeldPacket, OuterDatagram, PlaneEvent, Via,
    counters::{EventRateLimit, forward_ike},
    hold::Holds,
    sockets::{OuterSocket, SocketRole},
    tap::{MaybeTapped, Tapped},
    userspace::{
        context::{BatchTime, PlaneContext},
        fast_path::Forwarder,
        wesp::{self, Wrapper},
    },
};
use evergate_esp::{spi_of, udp};
use evergate_model::{Endpoints, Transport};
use evergate_tasks::contain;
use std::net::SocketAddr;

/// The addresses and traffic class of a received outer packet.
#[derive(Clone, Copy)]
pub(crate) struct RecvMeta {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) traffic_class: u8,
    /// The member that relayed the packet.
    pub(crate) via: Option<Via>,
}

impl RecvMeta {
    fn ends(&self, transport: Transport) -> Endpoints {
        Endpoints {
            local: self.local,
            remote: self.remote,
            transport,
        }
    }
}

/// Context for processing a batch of datagrams.
pub(crate) struct RxContext<'a> {
    pub(crate) shared: &'a PlaneContext,
    limit: &'a mut EventRateLimit,
    clock: &'a BatchTime,
    holds: &'a Holds,
    /// The active captures.
    tapped: Option<Tapped>,
    /// The previous packet's Child SA, which the next packet usually shares.
    pub(super) last: Option<CachedChild>,
    /// Set for packets from the fast path, whose content may leave by the fast path too.
    pub(super) forwarder: Option<&'a mut Forwarder>,
    /// Set while packets may be for other workers.
    pub(super) reader: Option<Reader>,
    /// Set while helpers decrypt and deliver the packets.
    pub(super) submitter: Option<Submitter<'a>>,
    /// Whether the packets were fed, and so must not be relayed.
    pub(super) is_fed: bool,
}

/// The evidence that a packet gives about its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RxVerdict {
    /// The sender is an authenticated peer.
    Authentic,
    /// The packet proves nothing either way.
    Inconclusive,
    /// The packet is invalid.
    Invalid,
}

impl<'a> RxContext<'a> {
    pub(crate) fn new(
        shared: &'a PlaneContext,
        limit: &'a mut EventRateLimit,
        clock: &'a BatchTime,
        holds: &'a Holds,
    ) -> Self {
        Self {
            shared,
            limit,
            clock,
            holds,
            tapped: shared.taps.now(),
            last: None,
            forwarder: None,
            reader: None,
            submitter: None,
            is_fed: false,
        }
    }

    /// Processes a datagram from a socket.
    pub(super) fn datagram<'p>(
        &mut self,
        socket: &OuterSocket,
        meta: &RecvMeta,
        datagram: &'p mut [u8],
        tun_writer: &mut TunWriter<'p>,
    ) {
        match socket.role {
            SocketRole::Ike => {
                self.process(DatagramKind::Ike, meta, datagram, tun_writer);
            }
            SocketRole::Nat => match udp::classify(datagram) {
                udp::NatDatagram::Keepalive => self.shared.control.keepalives_in.add(1),
                udp::NatDatagram::Ike(message) => {
                    let marker = datagram.len() - message.len();
                    let message = datagram.get_mut(marker..).unwrap_or_default();
                    self.process(DatagramKind::Ike, meta, message, tun_writer);
                }
                udp::NatDatagram::Esp(_) => {
                    self.process(DatagramKind::EspInUdp, meta, datagram, tun_writer);
                }
                udp::NatDatagram::Unknown => {
                    self.shared.traffic.dropped(DropReason::MalformedOuter);
                }
            },
            SocketRole::Esp | SocketRole::Wesp => {
                let header = if socket.ipv4 {
                    ipv4_header_len(datagram)
                } else {
                    0
                };
                let packet = datagram.get_mut(header..).unwrap_or_default();
                let kind = match socket.role {
                    SocketRole::Wesp => DatagramKind::Wesp,
                    _ => DatagramKind::Esp,
                };
                self.process(kind, meta, packet, tun_writer);
            }
        }
    }

    /// Processes a datagram, unless it must be held back.
    pub(crate) fn process<'p>(
        &mut self,
        kind: DatagramKind,
        meta: &RecvMeta,
        bytes: &'p mut [u8],
        tun_writer: &mut TunWriter<'p>,
    ) -> RxVerdict {
        contain("inbound-packet", || {
            self.dispatch(kind, meta, bytes, tun_writer)
        })
        .unwrap_or(RxVerdict::Inconclusive)
    }

    fn dispatch<'p>(
        &mut self,
        kind: DatagramKind,
        meta: &RecvMeta,
        bytes: &'p mut [u8],
        tun_writer: &mut TunWriter<'p>,
    ) -> RxVerdict {
        // Before the hold, so that one thread puts all packets of an SA there, in order.
        if self.reader.is_some() && self.hands_off(kind, meta, bytes) {
            return RxVerdict::Inconclusive;
        }
        if !self.is_fed
            && let Some(transport) = kind.transport()
        {
            self.shared.directory.returns.forget(meta.ends(transport));
        }
        if let Some(hold) = self.holds.of(meta.local.ip()) {
            hold.push(HeldPacket::Outer(copy(meta, kind, bytes)));
            return RxVerdict::Inconclusive;
        }
        match kind {
            DatagramKind::Ike => self.ike(meta, Transport::Udp, bytes),
            DatagramKind::IkeInTcp(end) => self.ike(meta, Transport::Tcp(end), bytes),
            DatagramKind::EspInUdp
            | DatagramKind::EspInTcp(_)
            | DatagramKind::Esp
            | DatagramKind::Wesp => self.esp(meta, kind, bytes, tun_writer),
        }
    }

    fn ike(&self, meta: &RecvMeta, transport: Transport, message: &[u8]) -> RxVerdict {
        let shared = self.shared;
        let ends = (meta.local, meta.remote);
        let nat_port = shared.config.nat_port;
        self.tapped.ike(false, ends, nat_port, transport, message);
        let ends = meta.ends(transport);
        forward_ike(
            &shared.events,
            &shared.control,
            &shared.traffic,
            ends,
            message,
        );
        RxVerdict::Inconclusive
    }

    /// Processes ESP or WESP received over UDP, TCP or plain IP.
    fn esp<'p>(
        &mut self,
        meta: &RecvMeta,
        kind: DatagramKind,
        packet: &'p mut [u8],
        tun_writer: &mut TunWriter<'p>,
    ) -> RxVerdict {
        let shared = self.shared;
        let wrapper = Wrapper::of(kind, meta.remote.ip(), packet);
        let Some(spi) = spi_of(&packet[wrapper.map_or(0, |w| w.len)..]) else {
            shared.traffic.dropped(DropReason::MalformedOuter);
            return RxVerdict::Invalid;
        };
        let datagram = || copy(meta, kind, packet);
        if let Some(hold) = self.holds.of_child(spi) {
            hold.push(HeldPacket::Outer(datagram()));
            return RxVerdict::Inconclusive;
        }
        if self.last.as_ref().is_none_or(|l| l.child.spi_in != spi) {
            self.last = self.find(spi);
        }
        if self.last.is_none() {
            let is_relayed = !self.is_fed && shared.directory.relay_esp(spi, self.holds, datagram);
            if is_relayed || shared.early().keep(spi, datagram) {
                return RxVerdict::Inconclusive;
            }
            // The Child SA may just have been installed.
            self.last = self.find(spi);
        }
        let Some(last) = &mut self.last else {
            self.unknown(spi, meta, datagram);
            return RxVerdict::Invalid;
        };
        let ends = (meta.local, meta.remote);
        let captured = self
            .tapped
            .before_opening(spi, ends, meta.traffic_class, kind, packet);
        let esp = wesp::unwrapped(&last.child, wrapper, packet);
        if let (Some(submitter), Ok(esp)) = (&mut self.submitter, &esp) {
            submitter.put(&last.child, (kind, meta), esp, captured);
            return RxVerdict::Inconclusive;
        }
        let decrypted = esp.and_then(|esp| Ok((decrypt(&last.child, esp)?, esp)));
        let mut receiver = Receiver {
            shared,
            clock: self.clock,
            tapped: &self.tapped,
            forwarder: self.forwarder.as_deref_mut(),
        };
        receiver.receive(last, (kind, meta), decrypted, captured, tun_writer)
    }

    /// Ends the batch: hands its packets to the other workers and to the helpers.
    pub(super) fn finish(mut self) {
        self.wake_others();
        if let Some(submitter) = &mut self.submitter {
            submitter.submit();
        }
    }

    pub(super) fn find(&self, spi: u32) -> Option<CachedChild> {
        self.shared.tables.inbound(spi).map(CachedChild::new)
    }

    fn unknown(&mut self, spi: u32, meta: &RecvMeta, datagram: impl FnOnce() -> OuterDatagram) {
        if self.is_fed || !(self.shared.directory).keep_stray(spi, self.clock.instant, datagram) {
            self.shared.traffic.dropped(DropReason::UnknownSpi);
        } else {
            self.shared.request_sweep();
        }
        if self
            .limit
            .admit((spi, meta.remote.ip()), self.clock.instant)
        {
            // Advisory: the next packet reports it again.
            let _ = self.shared.events.emit(PlaneEvent::UnknownSpi {
                spi,
                local: meta.local,
                remote: meta.remote,
            });
        }
    }
}

/// Copies a datagram as received, for buffering.
fn copy(meta: &RecvMeta, kind: DatagramKind, packet: &[u8]) -> OuterDatagram {
    OuterDatagram {
        kind,
        local: meta.local,
        remote: meta.remote,
        traffic_class: meta.traffic_class,
        bytes: packet.to_vec(),
        via: meta.via,
    }
}

/// Raw IPv4 sockets deliver the header too.
pub(super) fn ipv4_header_len(datagram: &[u8]) -> usize {
    datagram.first().map_or(0, |b| usize::from(b & 0x0f) * 4)
}
