//! Packet captures of selected SAs.
//!
//! The plane's threads check for captures once per batch. Packets that the reader does not take in
//! time are left out and counted; a capture never delays traffic.

mod outer;

use crate::{DatagramKind, DropReason, PlaneError};
use arc_swap::ArcSwap;
use evergate_model::Transport;
use evergate_sync::Mutex;
use outer::Next;
use std::{
    collections::HashSet,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::SystemTime,
};
use tokio::sync::mpsc;

evergate_catalog::limits! {
    /// Captures at a time. Each copies packets and is started by a person.
    pub const MAX_CAPTURES: usize = 8;
    /// Packets queued for a capture's reader. Excess packets are missing from the capture.
    pub const CAPTURE_QUEUE: usize = 4096;
    /// Bytes queued for a capture's reader. Excess packets are missing from the capture.
    pub const CAPTURE_QUEUE_BYTES: usize = 8 << 20;
}

/// The SAs to capture.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CaptureFilter {
    /// Child SAs, by their inbound SPIs: their packets in the clear and as ESP.
    pub children: HashSet<u32>,
    /// IKE SAs, by either of their SPIs: their messages as they are sent and received.
    pub ike: HashSet<u64>,
}

/// A packet of a capture.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Capture time.
    pub at: SystemTime,
    /// Whether the packet was captured in the clear or encrypted.
    pub side: TapSide,
    /// True if sent to the peer, false if received from it.
    pub outbound: bool,
    /// A whole IP packet, or the beginning of one.
    pub bytes: Vec<u8>,
    /// Original length of the packet.
    pub len: usize,
    /// An optional annotation.
    pub note: Option<FrameNote>,
}

/// A side of the encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TapSide {
    /// Packets of the protected networks.
    Clear,
    /// ESP and IKE. The kernel adds and strips the outer IP header, so it is reconstructed:
    /// addresses, next, traffic class and lengths match the wire; identification, time to live and
    /// DF do not.
    Encrypted,
}

/// An annotation on a captured packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameNote {
    /// The packet was dropped.
    Dropped(DropReason),
    /// The packet travelled over TCP (RFC 9329) and is shown as it would be in UDP.
    InTcp,
}

/// A running capture. The capture ends on drop.
pub struct Capture {
    tap: Arc<Tap>,
    frames: mpsc::Receiver<Frame>,
    taps: Arc<Taps>,
}

/// The plane's end of a capture.
struct Tap {
    subjects: ArcSwap<CaptureFilter>,
    /// Bytes of each packet that are kept.
    snaplen: usize,
    frames: mpsc::Sender<Frame>,
    waiting_bytes: AtomicUsize,
    lost: AtomicU64,
}

/// All captures of a plane.
#[derive(Default)]
pub(crate) struct Taps {
    /// Whether any capture is running.
    any: AtomicBool,
    all: ArcSwap<Vec<Arc<Tap>>>,
    change: Mutex<()>,
}

/// The captures that were running at the start of a batch.
#[derive(Clone)]
pub(crate) struct Tapped(Arc<Vec<Arc<Tap>>>);

impl Capture {
    /// Waits for the next packet.
    pub async fn next(&mut self) -> Option<Frame> {
        let frame = self.frames.recv().await?;
        let len = frame.bytes.len();
        self.tap.waiting_bytes.fetch_sub(len, Ordering::Relaxed);
        Some(frame)
    }

    /// Replaces the set of captured SAs.
    pub fn follow(&self, subjects: CaptureFilter) {
        if **self.tap.subjects.load() != subjects {
            self.tap.subjects.store(Arc::new(subjects));
        }
    }

    /// Returns the number of packets missed because they were not read in time.
    pub fn lost(&self) -> u64 {
        self.tap.lost.load(Ordering::Relaxed)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        let tap = &self.tap;
        self.taps
            .change(|all| all.retain(|other| !Arc::ptr_eq(other, tap)));
    }
}

impl Taps {
    /// Starts a capture.
    pub(crate) fn start(
        self: &Arc<Self>,
        subjects: CaptureFilter,
        snaplen: usize,
    ) -> Result<Capture, PlaneError> {
        let (sender, frames) = mpsc::channel(CAPTURE_QUEUE);
        let tap = Arc::new(Tap {
            subjects: ArcSwap::from_pointee(subjects),
            snaplen,
            frames: sender,
            waiting_bytes: AtomicUsize::new(0),
            lost: AtomicU64::new(0),
        });
        let begun = self.change(|all| {
            let room = all.len() < MAX_CAPTURES;
            if room {
                all.push(Arc::clone(&tap));
            }
            room
        });
        if !begun {
            return Err(PlaneError::Limit("concurrent captures"));
        }
        Ok(Capture {
            tap,
            frames,
            taps: Arc::clone(self),
        })
    }

    fn change<T>(&self, change: impl FnOnce(&mut Vec<Arc<Tap>>) -> T) -> T {
        let _lock = self.change.lock();
        let mut all = Vec::clone(&self.all.load());
        let changed = change(&mut all);
        self.any.store(!all.is_empty(), Ordering::Relaxed);
        self.all.store(Arc::new(all));
        changed
    }

    /// Returns the running captures, usually none.
    pub(crate) fn now(&self) -> Option<Tapped> {
        let any = self.any.load(Ordering::Relaxed);
        any.then(|| Tapped(self.all.load_full()))
    }
}

/// Capture hooks, which the plane's threads call whether or not a capture is running. Endpoint
/// pairs are local, then remote.
pub(crate) trait MaybeTapped {
    /// Captures a packet of a Child SA in the clear.
    fn clear(&self, spi_in: u32, outbound: bool, packet: &[u8], note: Option<FrameNote>);
    /// Copies an ESP packet before it is decrypted in place. `None` if its Child SA is not being
    /// captured.
    fn before_opening(
        &self,
        spi_in: u32,
        ends: (SocketAddr, SocketAddr),
        traffic_class: u8,
        kind: DatagramKind,
        packet: &[u8],
    ) -> Option<PendingFrame>;
    /// Captures an ESP packet that was sent.
    fn sent(
        &self,
        spi_in: u32,
        ends: (SocketAddr, SocketAddr),
        traffic_class: u8,
        kind: DatagramKind,
        packet: &[u8],
    );
    /// Captures an IKE message.
    fn ike(
        &self,
        outbound: bool,
        ends: (SocketAddr, SocketAddr),
        nat_port: u16,
        by: Transport,
        message: &[u8],
    );
}

/// A copy of a received ESP packet, kept until the result of opening it is known.
pub(crate) struct PendingFrame {
    spi_in: u32,
    packet: Vec<u8>,
    at: SystemTime,
    in_tcp: bool,
}

impl PendingFrame {
    /// Records the packet once it has been opened or dropped.
    pub(crate) fn opened(self, tapped: Option<&Tapped>, dropped: Option<DropReason>) {
        let Some(tapped) = tapped else {
            return;
        };
        let in_tcp = self.in_tcp.then_some(FrameNote::InTcp);
        let note = dropped.map(FrameNote::Dropped).or(in_tcp);
        for tap in tapped.of_child(self.spi_in) {
            tap.put(TapSide::Encrypted, false, self.at, &self.packet, note);
        }
    }
}

impl Tapped {
    fn of_child(&self, spi_in: u32) -> impl Iterator<Item = &Tap> {
        let wanted = move |tap: &&Arc<Tap>| tap.subjects.load().children.contains(&spi_in);
        self.0.iter().filter(wanted).map(|tap| &**tap)
    }
}

impl MaybeTapped for Option<Tapped> {
    fn clear(&self, spi_in: u32, outbound: bool, packet: &[u8], note: Option<FrameNote>) {
        let Some(tapped) = self else {
            return;
        };
        for tap in tapped.of_child(spi_in) {
            tap.put(TapSide::Clear, outbound, SystemTime::now(), packet, note);
        }
    }

    fn before_opening(
        &self,
        spi_in: u32,
        (local, remote): (SocketAddr, SocketAddr),
        traffic_class: u8,
        kind: DatagramKind,
        packet: &[u8],
    ) -> Option<PendingFrame> {
        self.as_ref()?.of_child(spi_in).next()?;
        let next = Next::of(kind, (remote.port(), local.port()));
        Some(PendingFrame {
            spi_in,
            packet: outer::wrap((remote.ip(), local.ip()), next, traffic_class, &[], packet)?,
            at: SystemTime::now(),
            in_tcp: matches!(kind, DatagramKind::EspInTcp(_)),
        })
    }

    fn sent(
        &self,
        spi_in: u32,
        (local, remote): (SocketAddr, SocketAddr),
        traffic_class: u8,
        kind: DatagramKind,
        packet: &[u8],
    ) {
        let Some(tapped) = self else {
            return;
        };
        let next = Next::of(kind, (local.port(), remote.port()));
        let note = matches!(kind, DatagramKind::EspInTcp(_)).then_some(FrameNote::InTcp);
        for tap in tapped.of_child(spi_in) {
            let ips = (local.ip(), remote.ip());
            let Some(whole) = outer::wrap(ips, next, traffic_class, &[], packet) else {
                continue;
            };
            tap.put(TapSide::Encrypted, true, SystemTime::now(), &whole, note);
        }
    }

    fn ike(
        &self,
        outbound: bool,
        (local, remote): (SocketAddr, SocketAddr),
        nat_port: u16,
        by: Transport,
        message: &[u8],
    ) {
        let Some(tapped) = self else {
            return;
        };
        // The SPIs of initiator and responder begin the header (RFC 7296 §3.1).
        let (spis, _) = message.as_chunks::<8>();
        let Some([spi_i, spi_r]) = spis.first_chunk::<2>() else {
            return;
        };
        let spis = [spi_i, spi_r].map(|spi| u64::from_be_bytes(*spi));
        let in_tcp = matches!(by, Transport::Tcp(_));
        let marker: &[u8] = match in_tcp || local.port() == nat_port {
            true => &[0; 4],
            false => &[],
        };
        let (from, to) = match outbound {
            true => (local, remote),
            false => (remote, local),
        };
        for tap in tapped.0.iter() {
            let subjects = tap.subjects.load();
            if !spis.iter().any(|spi| subjects.ike.contains(spi)) {
                continue;
            }
            let next = Next::Udp(from.port(), to.port());
            let Some(whole) = outer::wrap((from.ip(), to.ip()), next, 0, marker, message) else {
                continue;
            };
            let note = in_tcp.then_some(FrameNote::InTcp);
            tap.put(
                TapSide::Encrypted,
                outbound,
                SystemTime::now(),
                &whole,
                note,
            );
        }
    }
}

impl Tap {
    fn put(
        &self,
        side: TapSide,
        outbound: bool,
        at: SystemTime,
        packet: &[u8],
        note: Option<FrameNote>,
    ) {
        let bytes = &packet[..packet.len().min(self.snaplen)];
        let waiting = self.waiting_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        let room = match waiting + bytes.len() <= CAPTURE_QUEUE_BYTES {
            true => self.frames.try_reserve().ok(),
            false => None,
        };
        let Some(room) = room else {
            self.waiting_bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
            self.lost.fetch_add(1, Ordering::Relaxed);
            return;
        };
        room.send(Frame {
            at,
            side,
            outbound,
            bytes: bytes.to_vec(),
            len: packet.len(),
            note,
        });
    }
}

#[cfg(test)]
mod tests;
