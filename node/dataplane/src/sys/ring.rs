//! The receive ring of a packet socket (`PACKET_RX_RING`, format version 2): shared memory through
//! which packets are received and released without system calls.

use evergate_host::sys::{option_bytes, set_option, set_option_bytes};
use std::{
    io,
    mem::{offset_of, size_of},
    os::fd::{AsRawFd, BorrowedFd},
    ptr::{self, NonNull},
    slice,
    sync::atomic::{AtomicU32, Ordering},
};

/// Ring size in bytes: a few milliseconds of traffic at full speed, yet small enough to stay in the
/// CPU cache.
const SIZE: usize = 2 << 20;
/// Minimum number of slots, which applies to large packets.
const MIN_SLOTS: usize = 64;
/// Minimum slot size in bytes.
const MIN_SLOT: usize = 2048;
/// Minimum size of a block that the kernel allocates contiguously.
const MIN_BLOCK: usize = 64 << 10;
/// Maximum overhead before a packet: the kernel's header, the link address and 16 unused bytes,
/// each aligned.
const FRONT: usize = 128;
/// Maximum packets taken at a time: as many as are coalesced (`tun_writer.rs`), plus some of
/// another flow.
pub(crate) const RING_BATCH: usize = 96;

/// A ring.
pub(crate) struct RxRing {
    memory: NonNull<u8>,
    slot: usize,
    slots: usize,
    /// The slot that the kernel fills next, or has filled.
    next: usize,
}

// SAFETY: the mapping is not bound to a thread, and only the ring's owner accesses it in this
// process.
unsafe impl Send for RxRing {}

impl RxRing {
    /// Sets up a ring on an unbound packet socket, for packets of up to `longest` bytes. Longer
    /// ones go to the socket's queue.
    ///
    /// # Errors
    /// The kernel's error, most likely lack of memory.
    pub(crate) fn new(socket: BorrowedFd<'_>, longest: usize) -> io::Result<Self> {
        let option = |name, value| set_option(socket, libc::SOL_PACKET, name, value);
        option(
            libc::PACKET_VERSION,
            libc::tpacket_versions::TPACKET_V2 as i32,
        )?;
        // Any non-zero value enables it.
        option(libc::PACKET_COPY_THRESH, 1)?;
        let slot = (FRONT + longest).next_power_of_two().max(MIN_SLOT);
        let len = SIZE.max(slot * MIN_SLOTS);
        let block = slot.max(MIN_BLOCK);
        let numbers = [block, len / block, slot, len / slot];
        let mut request = Vec::with_capacity(size_of::<libc::tpacket_req>());
        for number in numbers {
            let number = u32::try_from(number).map_err(io::Error::other)?;
            request.extend(number.to_ne_bytes());
        }
        set_option_bytes(socket, libc::SOL_PACKET, libc::PACKET_RX_RING, &request)?;
        // SAFETY: the kernel chooses the address, so no existing mapping is replaced.
        let memory = unsafe {
            libc::mmap(
                ptr::null_mut(),
                len,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_SHARED,
                socket.as_raw_fd(),
                0,
            )
        };
        if memory == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let memory = NonNull::new(memory.cast()).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(Self {
            memory,
            slot,
            slots: len / slot,
            next: 0,
        })
    }

    /// Takes up to one batch of received packets.
    pub(crate) fn take(&mut self) -> Frames<'_> {
        let most = self.slots.min(RING_BATCH);
        // The acquire load makes the kernel's writes to the slot visible.
        let is_ours =
            |i: &usize| self.status(*i).load(Ordering::Acquire) & libc::TP_STATUS_USER != 0;
        let count = (0..most).take_while(is_ours).count();
        Frames { ring: self, count }
    }

    /// Returns the slot `i` positions after the next one.
    fn at(&self, i: usize) -> NonNull<u8> {
        let slot = (self.next + i) % self.slots;
        // SAFETY: the mapping consists of `slots` slots of this size.
        unsafe { self.memory.add(slot * self.slot) }
    }

    /// Returns a slot's status word, which indicates its owner.
    fn status(&self, i: usize) -> &AtomicU32 {
        let status = offset_of!(libc::tpacket2_hdr, tp_status);
        // SAFETY: every slot starts with this header, is aligned like a page and is more than large
        // enough. Nothing else here uses the status.
        unsafe { AtomicU32::from_ptr(self.at(i).add(status).cast().as_ptr()) }
    }
}

impl Drop for RxRing {
    fn drop(&mut self) {
        // SAFETY: the memory was mapped with this length and no borrows remain. The only possible
        // error is that it is not mapped.
        unsafe { libc::munmap(self.memory.as_ptr().cast(), self.slot * self.slots) };
    }
}

/// Packets in a ring. Their slots return to the kernel on drop.
pub(crate) struct Frames<'r> {
    ring: &'r mut RxRing,
    count: usize,
}

impl Frames<'_> {
    /// The packets, each from its network header on.
    pub(crate) fn packets(&mut self) -> impl Iterator<Item = &mut [u8]> {
        (0..self.count).filter_map(|i| {
            let (start, len) = self.place(i)?;
            // SAFETY: `place` returns a range within the slot. The kernel does not touch the slot
            // until it is released, each slot is returned once, and the borrow is exclusive.
            Some(unsafe { slice::from_raw_parts_mut(self.ring.at(i).add(start).as_ptr(), len) })
        })
    }

    /// Returns the packets read-only.
    pub(crate) fn peek(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.count).filter_map(|i| {
            let (start, len) = self.place(i)?;
            // SAFETY: as with `packets`.
            Some(unsafe { slice::from_raw_parts(self.ring.at(i).add(start).as_ptr(), len) })
        })
    }

    /// Returns the number of packets dropped for lack of a slot since the last query. `socket` must
    /// own this ring.
    pub(crate) fn lost(&self, socket: BorrowedFd<'_>) -> io::Result<u32> {
        let says = |i| self.ring.status(i).load(Ordering::Relaxed) & libc::TP_STATUS_LOSING != 0;
        if !(0..self.count).any(says) {
            return Ok(0);
        }
        let statistics: [u8; size_of::<libc::tpacket_stats>()] =
            option_bytes(socket, libc::SOL_PACKET, libc::PACKET_STATISTICS)?;
        let at = offset_of!(libc::tpacket_stats, tp_drops);
        let drops = statistics[at..].first_chunk();
        Ok(drops.map_or(0, |d| u32::from_ne_bytes(*d)))
    }

    /// Returns the number of filled slots.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Whether the socket's queue may hold packets: some did not fit a slot, or the socket was
    /// readable with an empty ring.
    pub(crate) fn may_be_queued(&self) -> bool {
        self.count == 0 || (0..self.count).any(|i| self.is_queued(i))
    }

    fn is_queued(&self, i: usize) -> bool {
        self.ring.status(i).load(Ordering::Relaxed) & libc::TP_STATUS_COPY != 0
    }

    /// Returns the packet's offset in its slot and its length.
    fn place(&self, i: usize) -> Option<(usize, usize)> {
        // SAFETY: every slot begins with a header that the kernel has filled.
        let header = unsafe { self.ring.at(i).cast::<libc::tpacket2_hdr>().read() };
        let (start, len) = (usize::from(header.tp_net), header.tp_snaplen as usize);
        let whole = header.tp_snaplen == header.tp_len && start + len <= self.ring.slot;
        (whole && !self.is_queued(i)).then_some((start, len))
    }
}

impl Drop for Frames<'_> {
    fn drop(&mut self) {
        for i in 0..self.count {
            let status = self.ring.status(i);
            // The release store orders our use of the packet before the slot's reuse.
            status.store(libc::TP_STATUS_KERNEL, Ordering::Release);
        }
        self.ring.next = (self.ring.next + self.count) % self.ring.slots;
    }
}

#[cfg(test)]
mod tests {
    use super::{super::bind_link, *};
    use evergate_netns::in_namespace;
    use socket2::{Domain, Socket, Type};
    use std::{
        net::UdpSocket,
        os::fd::AsFd,
        process::Command,
        time::{Duration, Instant},
    };

    const LOOPBACK: u32 = 1;
    const IPV4: u16 = 0x0800;

    #[test]
    fn what_finds_no_slot_is_told() {
        in_namespace(overrun_and_count);
    }

    /// Whether the kernel has put nothing in this slot yet.
    fn is_free(ring: &RxRing, slot: usize) -> bool {
        ring.status(slot).load(Ordering::Acquire) & libc::TP_STATUS_USER == 0
    }

    fn overrun_and_count() {
        let up = Command::new("ip")
            .args(["link", "set", "lo", "up"])
            .status();
        assert!(up.expect("iproute2 is installed").success());
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, None).unwrap();
        let mut ring = RxRing::new(socket.as_fd(), 1500).unwrap();
        bind_link(socket.as_fd(), IPV4, LOOPBACK).unwrap();
        // Never read; it only prevents ICMP errors.
        let unread = UdpSocket::bind("127.0.0.1:0").unwrap();
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut sent: usize = 0;
        let mut send = || {
            sender.send_to(b"?", unread.local_addr().unwrap()).unwrap();
            sent += 1;
            sent
        };
        let end = Instant::now() + Duration::from_secs(30);
        for i in 0..ring.slots + 500 {
            send();
            // Pace the sends: packets dropped before the ring (`netdev_max_backlog`) do not count
            // as its losses.
            while i < ring.slots && i % 100 == 99 && is_free(&ring, i) {
                assert!(Instant::now() < end, "packet {i} does not arrive");
                std::thread::yield_now();
            }
        }
        let (mut taken, mut lost, mut sent) = (0, 0, usize::MAX);
        while taken + lost != sent || lost == 0 {
            assert!(
                Instant::now() < end,
                "{taken} and {lost} lost of {sent} sent"
            );
            let frames = ring.take();
            taken += frames.count();
            lost += frames.lost(socket.as_fd()).unwrap() as usize;
            if frames.count() == 0 {
                sent = send();
            }
        }
        assert!(lost <= 500, "{lost}");
    }
}
