//! A queue of received ESP packets for one worker.

use crate::DatagramKind;
use evergate_sync::Mutex;
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::{
    io, mem,
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd},
};

evergate_catalog::limits! {
    /// Bytes of per-CPU Child SAs that wait for a worker. Like a socket's buffer; more are counted
    /// as `overrun`.
    const MAILBOX_BYTES: usize = 4 << 20;
    /// Packets of per-CPU Child SAs that wait for a worker. This bounds the memory for very short
    /// packets.
    const MAILBOX_PACKETS: usize = 16_384;
}

/// Arrival metadata of a packet.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) kind: DatagramKind,
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) traffic_class: u8,
}

/// Packets, one behind the other.
#[derive(Default)]
pub(crate) struct Packets {
    bytes: Vec<u8>,
    /// The arrival metadata and length of each packet.
    each: Vec<(Arrival, usize)>,
}

impl Packets {
    /// Returns the packets in the order of their arrival.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (Arrival, &mut [u8])> {
        let mut rest = &mut self.bytes[..];
        self.each.iter().map(move |&(arrival, len)| {
            let (packet, behind) = mem::take(&mut rest).split_at_mut(len);
            rest = behind;
            (arrival, packet)
        })
    }
}

/// A worker's mailbox. The descriptor is readable after a wake-up.
pub(crate) struct Mailbox {
    packets: Mutex<Packets>,
    wakeup: EventFd,
}

impl Mailbox {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            packets: Mutex::default(),
            wakeup: EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?,
        })
    }

    /// Adds a copy of a packet. Returns false if there is no room.
    pub(crate) fn put(&self, arrival: Arrival, packet: &[u8]) -> bool {
        let mut packets = self.packets.lock();
        let has_room = packets.bytes.len() + packet.len() <= MAILBOX_BYTES
            && packets.each.len() < MAILBOX_PACKETS;
        if has_room {
            packets.bytes.extend_from_slice(packet);
            packets.each.push((arrival, packet.len()));
        }
        has_room
    }

    /// Notifies the worker that there are packets.
    pub(crate) fn wake(&self) {
        // Fails only if the counter is saturated, in which case the descriptor is readable anyway.
        let _ = self.wakeup.write(1);
    }

    /// Replaces the contents of `into` by all packets. The two buffers take turns, so nothing is
    /// allocated once they have grown.
    pub(crate) fn take(&self, into: &mut Packets) {
        // There is nothing to read if no wake-up was signalled.
        let _ = self.wakeup.read();
        into.bytes.clear();
        into.each.clear();
        mem::swap(&mut *self.packets.lock(), into);
    }
}

impl AsFd for Mailbox {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wakeup.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_keeps_the_order_and_its_bounds() {
        let address = "192.0.2.1:4500".parse().unwrap();
        let arrival = Arrival {
            kind: DatagramKind::EspInUdp,
            local: address,
            remote: address,
            traffic_class: 0,
        };
        let mailbox = Mailbox::new().unwrap();
        let mut taken = Packets::default();
        for (len, room) in [(8, MAILBOX_PACKETS), (1 << 15, MAILBOX_BYTES >> 15)] {
            let bytes = || (0..=255).cycle().take(room + 1);
            let put = bytes().filter(|byte| mailbox.put(arrival, &vec![*byte; len]));
            assert_eq!(put.count(), room);
            mailbox.take(&mut taken);
            let got = taken.iter_mut().map(|(_, packet)| packet[len - 1]);
            assert!(got.eq(bytes().take(room)));
        }
    }
}
