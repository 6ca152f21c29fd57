//! AF_XDP sockets: rings in shared memory through which frames pass to and from a queue of an
//! interface.
//!
//! The sockets of a queue share one area of frames (UMEM). They always work in copy mode, in which
//! the kernel sends only within a system call on the sending socket. That socket is never polled,
//! so every such call has a [deadline](super::deadline).

use super::deadline::send_before;
use evergate_host::sys::{check, option_bytes, set_option, set_option_bytes, socklen};
use evergate_sync::{Mutex, MutexGuard};
use socket2::{Domain, Socket, Type};
use std::{
    io,
    marker::PhantomData,
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    ptr, slice,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};

/// Size of a frame's buffer.
const BUFFER: usize = 2048;
/// The longest frame. The kernel keeps the rest of a buffer as headroom.
pub(crate) const MAX_FRAME: u16 = 1792;
/// Buffers for receiving and for sending, which are also the sizes of the rings.
const RX_BUFFERS: u32 = 2048;
const TX_BUFFERS: u32 = 512;
/// The most frames that are received at a time.
pub(crate) const RING_BATCH: usize = 64;
/// The most frames that the kernel sends in one call.
const TX_BATCH: usize = 32;
/// The number of calls for those frames, and the pause if the device's queue is full. Then the
/// frames are dropped.
const TX_ATTEMPTS: usize = 200;
const TX_PAUSE: Duration = Duration::from_micros(50);
/// A descriptor that the kernel skips.
const CANCELLED: Descriptor = Descriptor {
    address: 1 << 40,
    len: 0,
    options: 0,
};

/// A frame in the UMEM (`struct xdp_desc`).
#[derive(Clone, Copy)]
#[repr(C)]
struct Descriptor {
    address: u64,
    len: u32,
    options: u32,
}

/// Memory that is shared with the kernel.
struct Mapping {
    start: *mut u8,
    len: usize,
}

// SAFETY: the memory belongs to no thread. The rings decide who may use which part.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps a part of a socket, or else new memory.
    fn new(len: usize, part: Option<(&Socket, i64)>) -> io::Result<Self> {
        let (flags, fd, offset) = match part {
            Some((socket, offset)) => (libc::MAP_SHARED, socket.as_raw_fd(), offset),
            None => (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1, 0),
        };
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses an address that is not in use.
        let start = unsafe { libc::mmap(ptr::null_mut(), len, access, flags, fd, offset) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the range was just mapped. A failure only makes forking slower.
        unsafe { libc::madvise(start, len, libc::MADV_DONTFORK) };
        let start = start.cast();
        Ok(Self { start, len })
    }

    /// Returns a pointer to the bytes of a frame, which is empty unless it lies within the memory.
    fn frame(&self, frame: Descriptor) -> (*mut u8, usize) {
        let at = usize::try_from(frame.address).unwrap_or(usize::MAX);
        match at.checked_add(frame.len as usize) {
            Some(end) if end <= self.len => (self.start.wrapping_add(at), end - at),
            _ => (self.start, 0),
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: nothing refers to the memory any more.
        unsafe { libc::munmap(self.start.cast(), self.len) };
    }
}

/// A ring with one producer and one consumer, one of which is the kernel.
struct Ring<T> {
    memory: Mapping,
    /// Offsets of the producer's index, the consumer's index and the entries.
    offsets: [usize; 3],
    size: u32,
    /// Our own index.
    next: u32,
    entry: PhantomData<T>,
}

/// A ring's socket option, position in `struct xdp_mmap_offsets`, offset for `mmap`, and size.
type RingKind = (i32, usize, i64, u32);
const RX: RingKind = (libc::XDP_RX_RING, 0, 0, RX_BUFFERS);
const TX: RingKind = (libc::XDP_TX_RING, 1, 0x8000_0000, TX_BUFFERS);
const FILL: RingKind = (libc::XDP_UMEM_FILL_RING, 2, 0x1_0000_0000, RX_BUFFERS);
const COMPLETION: RingKind = (libc::XDP_UMEM_COMPLETION_RING, 3, 0x1_8000_0000, TX_BUFFERS);
const PRODUCER: usize = 0;
const CONSUMER: usize = 1;

impl<T: Copy> Ring<T> {
    fn new(socket: &Socket, (option, position, offset, size): RingKind) -> io::Result<Self> {
        set_option(socket.as_fd(), libc::SOL_XDP, option, size.cast_signed())?;
        let all: [u8; 128] = option_bytes(socket.as_fd(), libc::SOL_XDP, libc::XDP_MMAP_OFFSETS)?;
        let (words, _) = all.as_chunks();
        let offsets = [0, 1, 2].map(|i| usize::from_ne_bytes(words[4 * position + i]));
        let len = offsets[2] + size as usize * size_of::<T>();
        Ok(Self {
            memory: Mapping::new(len, Some((socket, offset)))?,
            offsets,
            size,
            next: 0,
            entry: PhantomData,
        })
    }

    fn index(&self, side: usize) -> &AtomicU32 {
        // SAFETY: the kernel keeps an aligned index at this offset, and accesses it atomically.
        unsafe { AtomicU32::from_ptr(self.memory.start.add(self.offsets[side]).cast()) }
    }

    fn slot(&self, index: u32) -> *mut T {
        let at = self.offsets[2] + (index & (self.size - 1)) as usize * size_of::<T>();
        self.memory.start.wrapping_add(at).cast()
    }

    /// Writes an entry that the kernel does not read at the moment.
    fn write(&mut self, index: u32, entry: T) {
        // SAFETY: the slot is aligned and lies within the mapping.
        unsafe { self.slot(index).write_volatile(entry) };
    }

    /// Gives entries to the kernel. Every ring has room for all buffers that it may get.
    fn produce(&mut self, entries: impl Iterator<Item = T>) {
        for entry in entries {
            self.write(self.next, entry);
            self.next = self.next.wrapping_add(1);
        }
        self.index(PRODUCER).store(self.next, Ordering::Release);
    }

    /// The number of entries that the kernel has yet to take.
    fn backlog(&self) -> u32 {
        let taken = self.index(CONSUMER).load(Ordering::Acquire);
        self.next.wrapping_sub(taken)
    }

    /// Takes up to `most` entries from the kernel.
    fn consume(&mut self, most: usize, mut each: impl FnMut(T)) {
        let produced = self.index(PRODUCER).load(Ordering::Acquire);
        for _ in 0..most.min(produced.wrapping_sub(self.next) as usize) {
            // SAFETY: the slot lies within the mapping, and the kernel has finished writing it.
            each(unsafe { self.slot(self.next).read_volatile() });
            self.next = self.next.wrapping_add(1);
        }
        self.index(CONSUMER).store(self.next, Ordering::Release);
    }
}

/// The buffers of a queue: first those for receiving, then those for sending.
struct Umem {
    memory: Mapping,
    fill: Mutex<Ring<u64>>,
}

/// The sending socket of a queue.
pub(crate) struct Sender {
    socket: Socket,
    /// The interface and its queue.
    place: (u32, u32),
    umem: Arc<Umem>,
    ring: Ring<Descriptor>,
    completions: Ring<u64>,
    /// The addresses of unused buffers.
    free: Vec<u64>,
    /// For each buffer, whether the kernel has yet to return it.
    is_lent: Vec<bool>,
    /// The frames for the next [`Self::send`].
    queued: Vec<Descriptor>,
}

impl Sender {
    /// Opens a queue of an interface. Needs `CAP_NET_RAW`, and locks 5 MiB of memory. The error is
    /// [`io::ErrorKind::InvalidInput`] if there is no such queue.
    pub(crate) fn open(device: u32, queue: u32) -> io::Result<Self> {
        let socket = Socket::new(Domain::from(libc::AF_XDP), Type::RAW, None)?;
        let memory = Mapping::new((RX_BUFFERS + TX_BUFFERS) as usize * BUFFER, None)?;
        // `struct xdp_umem_reg`: address, length, size of a buffer, and no further headroom.
        let size = u32::try_from(BUFFER).map_err(io::Error::other)?;
        let area = [memory.start as u64, memory.len as u64].map(u64::to_ne_bytes);
        let area = [area.as_flattened(), &size.to_ne_bytes(), &[0; 4]].concat();
        set_option_bytes(socket.as_fd(), libc::SOL_XDP, libc::XDP_UMEM_REG, &area)?;
        // The number of buffers is the limit that counts. Without the privilege the default stays.
        let _ = set_option(
            socket.as_fd(),
            libc::SOL_SOCKET,
            libc::SO_SNDBUFFORCE,
            1 << 20,
        );
        let address = |buffer: u32| u64::from(buffer) * BUFFER as u64;
        let mut fill = Ring::new(&socket, FILL)?;
        fill.produce((0..RX_BUFFERS).map(address));
        let fill = Mutex::new(fill);
        let sender = Self {
            place: (device, queue),
            umem: Arc::new(Umem { memory, fill }),
            ring: Ring::new(&socket, TX)?,
            completions: Ring::new(&socket, COMPLETION)?,
            free: (RX_BUFFERS..RX_BUFFERS + TX_BUFFERS).map(address).collect(),
            is_lent: vec![false; TX_BUFFERS as usize],
            queued: Vec::with_capacity(TX_BUFFERS as usize),
            socket,
        };
        bind(&sender.socket, sender.place, None)?;
        Ok(sender)
    }

    /// Opens a receiving socket on the same queue.
    pub(crate) fn receiver(&self) -> io::Result<Receiver> {
        let socket = Socket::new(Domain::from(libc::AF_XDP), Type::RAW, None)?;
        let ring = Ring::new(&socket, RX)?;
        bind(&socket, self.place, Some(&self.socket))?;
        let state = ReceiverState {
            ring,
            batch: Vec::with_capacity(RING_BATCH),
            lost: 0,
        };
        Ok(Receiver {
            socket,
            umem: Arc::clone(&self.umem),
            state: Mutex::new(state),
        })
    }

    /// Takes back the buffers that were sent, and returns the number of frames that can be queued.
    pub(crate) fn room(&mut self) -> usize {
        if self.ring.backlog() > 0 {
            // Only cancelled frames are left. Kernels skip one or all of them in a call.
            let _ = send_before(self.socket.as_fd(), Duration::MAX);
        }
        let free = &mut self.free;
        let is_lent = &mut self.is_lent;
        self.completions
            .consume(usize::MAX, |address| take_back(free, is_lent, address));
        match self.ring.backlog() {
            0 => self.free.len(),
            _ => 0,
        }
    }

    /// Queues a frame of `len` bytes, and returns its buffer for the caller to fill. `None` if
    /// there is no [room](Self::room) or the frame is too long.
    pub(crate) fn queue(&mut self, len: usize) -> Option<&mut [u8]> {
        let len = u16::try_from(len).ok().filter(|len| *len <= MAX_FRAME)?;
        let frame = Descriptor {
            address: self.free.pop()?,
            len: len.into(),
            options: 0,
        };
        self.queued.push(frame);
        let (start, len) = self.umem.memory.frame(frame);
        // SAFETY: the buffer was unused, and the kernel gets it only in `send`, after this borrow.
        Some(unsafe { slice::from_raw_parts_mut(start, len) })
    }

    /// Sends the queued frames in order, but none after `deadline` on the boot-time clock. Returns
    /// the number of frames sent, and the reason why the others were dropped.
    pub(crate) fn send(&mut self, deadline: Duration) -> (usize, io::Result<()>) {
        for frame in &self.queued {
            if let Some(is_lent) = lent(&mut self.is_lent, frame.address) {
                *is_lent = true;
            }
        }
        let mut given = 0;
        let mut result = Ok(());
        while given < self.queued.len() && result.is_ok() {
            let frames = &self.queued[given..self.queued.len().min(given + TX_BATCH)];
            given += frames.len();
            self.ring.produce(frames.iter().copied());
            result = self.kick(deadline);
        }
        let backlog = self.ring.backlog();
        for back in 1..=backlog {
            self.ring
                .write(self.ring.next.wrapping_sub(back), CANCELLED);
        }
        let sent = given.saturating_sub(backlog as usize);
        for frame in self.queued.drain(..).skip(sent) {
            take_back(&mut self.free, &mut self.is_lent, frame.address);
        }
        (sent, result)
    }

    /// Has the kernel send all frames in the ring.
    fn kick(&self, deadline: Duration) -> io::Result<()> {
        for _ in 0..TX_ATTEMPTS {
            let sent = send_before(self.socket.as_fd(), deadline);
            if self.ring.backlog() == 0 {
                return Ok(());
            }
            match sent {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => thread::sleep(TX_PAUSE),
                // The driver has dropped one frame, as a full queue further on would.
                Err(e) if e.kind() == io::ErrorKind::ResourceBusy => {}
                other => other?,
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    }
}

fn lent(is_lent: &mut [bool], address: u64) -> Option<&mut bool> {
    let buffer = usize::try_from(address).ok()? / BUFFER;
    is_lent.get_mut(buffer.checked_sub(RX_BUFFERS as usize)?)
}

/// Frees a buffer once. Older kernels report their progress late, so a frame that was cancelled may
/// still be completed.
fn take_back(free: &mut Vec<u64>, is_lent: &mut [bool], address: u64) {
    if lent(is_lent, address).is_some_and(std::mem::take) {
        free.push(address);
    }
}

/// Binds a socket to a queue, with its own UMEM or with that of `owner`.
fn bind(socket: &Socket, (device, queue): (u32, u32), owner: Option<&Socket>) -> io::Result<()> {
    let address = libc::sockaddr_xdp {
        sxdp_family: u16::try_from(libc::AF_XDP).map_err(io::Error::other)?,
        sxdp_flags: owner.map_or(libc::XDP_COPY, |_| libc::XDP_SHARED_UMEM),
        sxdp_ifindex: device,
        sxdp_queue_id: queue,
        sxdp_shared_umem_fd: owner.map_or(0, |owner| owner.as_raw_fd().cast_unsigned()),
    };
    let len = socklen::<libc::sockaddr_xdp>();
    // SAFETY: the pointer is to a live address of the stated length.
    check(unsafe { libc::bind(socket.as_raw_fd(), ptr::from_ref(&address).cast(), len) }).map(drop)
}

/// A receiving socket. It is readable while frames are waiting.
pub(crate) struct Receiver {
    socket: Socket,
    umem: Arc<Umem>,
    state: Mutex<ReceiverState>,
}

struct ReceiverState {
    ring: Ring<Descriptor>,
    batch: Vec<Descriptor>,
    /// The number of lost frames that the kernel last reported.
    lost: u64,
}

impl Receiver {
    /// Takes up to [`RING_BATCH`] frames.
    pub(crate) fn receive(&self) -> Frames<'_> {
        let mut state = self.state.lock();
        let ReceiverState { ring, batch, .. } = &mut *state;
        ring.consume(RING_BATCH, |frame| batch.push(frame));
        Frames { of: self, state }
    }
}

impl AsFd for Receiver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Received Ethernet frames. Their buffers return to the kernel when this value is dropped.
pub(crate) struct Frames<'r> {
    of: &'r Receiver,
    state: MutexGuard<'r, ReceiverState>,
}

impl Frames<'_> {
    /// The number of frames.
    pub(crate) fn count(&self) -> usize {
        self.state.batch.len()
    }

    /// The frames, in order of arrival.
    pub(crate) fn each(&mut self) -> impl Iterator<Item = &mut [u8]> {
        let memory = &self.of.umem.memory;
        self.state.batch.iter().map(move |frame| {
            let (start, len) = memory.frame(*frame);
            // SAFETY: each frame has a buffer of its own, which is ours until `self` is dropped.
            unsafe { slice::from_raw_parts_mut(start, len) }
        })
    }

    /// Returns the number of frames lost to an overrun since the last call. The kernel is asked
    /// only after a full batch, which follows every overrun.
    pub(crate) fn newly_lost(&mut self) -> usize {
        if self.count() < RING_BATCH {
            return 0;
        }
        let read = option_bytes::<48>(self.of.as_fd(), libc::SOL_XDP, libc::XDP_STATISTICS);
        let Ok(statistics) = read else { return 0 };
        // `rx_dropped` and `rx_ring_full` of `struct xdp_statistics`.
        let (words, _) = statistics.as_chunks();
        let lost = u64::from_ne_bytes(words[0]).wrapping_add(u64::from_ne_bytes(words[3]));
        let before = std::mem::replace(&mut self.state.lost, lost);
        usize::try_from(lost.wrapping_sub(before)).unwrap_or(0)
    }
}

impl Drop for Frames<'_> {
    fn drop(&mut self) {
        if self.count() > 0 {
            let buffers = self.state.batch.drain(..);
            let buffers = buffers.map(|frame| frame.address - frame.address % BUFFER as u64);
            self.of.umem.fill.lock().produce(buffers);
        }
    }
}
