//! Forwarding between two interfaces by AF_XDP, in generic mode and with copies. It shares no code
//! with the gateway's fast path, which is measured against it.

#![allow(unsafe_code)]
// The casts are of small constants, of descriptors, and of offsets into a few megabytes.
#![allow(clippy::cast_possible_truncation)]

use super::sys::{self, checked};
use libc::{c_int, xdp_desc};
use std::{
    io, mem,
    ops::Range,
    os::fd::{AsRawFd, OwnedFd},
    ptr, slice,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// The number of chunks, and the size of each ring. No ring can therefore overflow.
const CHUNKS: u32 = 512;
const CHUNK: usize = 2048;

/// Passes each frame of `from` to `rewrite`, as its chunk and its place in the chunk, and sends the
/// place that is returned on `to`. Returns only after an error, and the caller must then exit,
/// since mappings and BPF objects are never released.
pub(super) fn forward(
    from: &str,
    to: &str,
    mut rewrite: impl FnMut(&mut [u8], Range<usize>) -> Option<Range<usize>>,
) -> io::Result<()> {
    let input = sys::socket(libc::AF_XDP)?;
    let output = sys::socket(libc::AF_XDP)?;
    let memory = register_memory(&input)?;
    let at = ring_offsets(&input)?;
    let fill = libc::XDP_UMEM_FILL_RING;
    let completion = libc::XDP_UMEM_COMPLETION_RING;
    let mut free = Ring::<u64>::new(&input, fill, libc::XDP_UMEM_PGOFF_FILL_RING as _, &at.fr)?;
    let mut rx = Ring::<xdp_desc>::new(&input, libc::XDP_RX_RING, libc::XDP_PGOFF_RX_RING, &at.rx)?;
    let mut tx = Ring::new(&output, libc::XDP_TX_RING, libc::XDP_PGOFF_TX_RING, &at.tx)?;
    let page = libc::XDP_UMEM_PGOFF_COMPLETION_RING as _;
    let mut sent = Ring::<u64>::new(&output, completion, page, &at.cr)?;
    // The kernel demands both rings of the memory on each socket.
    sys::set(&input, libc::SOL_XDP, completion, &CHUNKS)?;
    sys::set(&output, libc::SOL_XDP, fill, &CHUNKS)?;
    bind(&input, from, libc::XDP_COPY, 0)?;
    bind(&output, to, libc::XDP_SHARED_UMEM, input.as_raw_fd())?;
    (0..CHUNKS).for_each(|chunk| free.push(u64::from(chunk) * CHUNK as u64));
    redirect(sys::interface(from)?, &input)?;

    loop {
        sys::is_readable(&input, Duration::MAX)?;
        while let Some(received) = rx.pop() {
            let start = received.addr as usize % CHUNK;
            let base = received.addr as usize - start;
            // SAFETY: the kernel leaves this chunk alone until it is in a ring again.
            let chunk = unsafe { slice::from_raw_parts_mut(memory.add(base), CHUNK) };
            match rewrite(chunk, start..start + received.len as usize) {
                Some(frame) => tx.push(xdp_desc {
                    addr: (base + frame.start) as u64,
                    len: frame.len() as u32,
                    options: 0,
                }),
                None => free.push(base as u64),
            }
        }
        // One call sends a limited number of frames, and reports the rest as an error.
        while !tx.is_empty() {
            // SAFETY: the call reads no data.
            let result =
                unsafe { libc::send(output.as_raw_fd(), ptr::null(), 0, libc::MSG_DONTWAIT) };
            match checked("send", result as c_int) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
        while let Some(address) = sent.pop() {
            free.push(address - address % CHUNK as u64);
        }
    }
}

/// A ring that is shared with the kernel. This process either pushes or pops.
struct Ring<T> {
    producer: &'static AtomicU32,
    consumer: &'static AtomicU32,
    entries: *mut T,
}

impl<T> Ring<T> {
    fn new(
        socket: &OwnedFd,
        option: c_int,
        page: libc::off_t,
        at: &libc::xdp_ring_offset,
    ) -> io::Result<Self> {
        sys::set(socket, libc::SOL_XDP, option, &CHUNKS)?;
        let size = at.desc as usize + CHUNKS as usize * size_of::<T>();
        let start = map(size, libc::MAP_SHARED, socket.as_raw_fd(), page)?;
        // SAFETY: the kernel's offsets are aligned and inside the mapping, which is never removed.
        Ok(unsafe {
            Self {
                producer: AtomicU32::from_ptr(start.add(at.producer as usize).cast()),
                consumer: AtomicU32::from_ptr(start.add(at.consumer as usize).cast()),
                entries: start.add(at.desc as usize).cast(),
            }
        })
    }

    fn is_empty(&self) -> bool {
        self.producer.load(Ordering::Acquire) == self.consumer.load(Ordering::Acquire)
    }

    fn push(&mut self, entry: T) {
        let index = self.producer.load(Ordering::Relaxed);
        // SAFETY: the slot is in the ring, and is free because there are no more chunks than slots.
        unsafe { self.entries.add((index % CHUNKS) as usize).write(entry) };
        self.producer
            .store(index.wrapping_add(1), Ordering::Release);
    }

    fn pop(&mut self) -> Option<T> {
        if self.is_empty() {
            return None;
        }
        let index = self.consumer.load(Ordering::Relaxed);
        // SAFETY: the slot is in the ring, and the kernel has published it.
        let entry = unsafe { self.entries.add((index % CHUNKS) as usize).read() };
        self.consumer
            .store(index.wrapping_add(1), Ordering::Release);
        Some(entry)
    }
}

fn map(size: usize, flags: c_int, fd: c_int, offset: libc::off_t) -> io::Result<*mut u8> {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the kernel chooses a free address.
    let start = unsafe { libc::mmap(ptr::null_mut(), size, access, flags, fd, offset) };
    if start == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    Ok(start.cast())
}

fn register_memory(socket: &OwnedFd) -> io::Result<*mut u8> {
    let size = CHUNKS as usize * CHUNK;
    let memory = map(size, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1, 0)?;
    let region = libc::xdp_umem_reg {
        addr: memory as u64,
        len: size as u64,
        chunk_size: CHUNK as u32,
        headroom: 0,
        flags: 0,
        tx_metadata_len: 0,
    };
    sys::set(socket, libc::SOL_XDP, libc::XDP_UMEM_REG, &region)?;
    Ok(memory)
}

fn ring_offsets(socket: &OwnedFd) -> io::Result<libc::xdp_mmap_offsets> {
    // SAFETY: zero is valid for all fields.
    let mut offsets: libc::xdp_mmap_offsets = unsafe { mem::zeroed() };
    let mut size = size_of_val(&offsets) as u32;
    let name = libc::XDP_MMAP_OFFSETS;
    let value = (&raw mut offsets).cast();
    // SAFETY: the size is that of the value.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_XDP,
            name,
            value,
            &raw mut size,
        )
    };
    checked("XDP_MMAP_OFFSETS", result).map(|_| offsets)
}

fn bind(socket: &OwnedFd, interface: &str, flags: u16, shared: c_int) -> io::Result<()> {
    let address = libc::sockaddr_xdp {
        sxdp_family: libc::AF_XDP as u16,
        sxdp_flags: flags,
        sxdp_ifindex: sys::interface(interface)?,
        sxdp_queue_id: 0,
        sxdp_shared_umem_fd: shared.cast_unsigned(),
    };
    sys::bind(socket, &address)
}

/// Attaches a program that passes every frame of an interface to the socket.
fn redirect(interface: u32, socket: &OwnedFd) -> io::Result<()> {
    const MAP_CREATE: c_int = 0;
    const MAP_UPDATE_ELEM: c_int = 2;
    const PROG_LOAD: c_int = 5;
    const LINK_CREATE: c_int = 28;
    const MAP_TYPE_XSKMAP: u32 = 17;
    const PROG_TYPE_XDP: u32 = 6;
    const ATTACH_XDP: u32 = 37;
    const SKB_MODE: u32 = 2;

    let sockets = bpf(MAP_CREATE, &[pair(MAP_TYPE_XSKMAP, 4), pair(4, 1)])?;
    let key = 0_u32;
    let value = socket.as_raw_fd();
    let key = (&raw const key) as u64;
    let value = (&raw const value) as u64;
    bpf(MAP_UPDATE_ELEM, &[pair(sockets, 0), key, value])?;
    let code = [
        pair(0x1118, sockets), // r1 = the map, in two instructions
        0,
        pair(0x02b7, 0),  // r2 = the key
        pair(0x03b7, 0),  // r3 = no flags
        pair(0x0085, 51), // r0 = bpf_redirect_map(r1, r2, r3)
        pair(0x0095, 0),  // return r0
    ];
    let kind = pair(PROG_TYPE_XDP, code.len() as u32);
    let licence = c"Apache-2.0";
    let program = bpf(
        PROG_LOAD,
        &[kind, code.as_ptr() as u64, licence.as_ptr() as u64],
    )?;
    bpf(
        LINK_CREATE,
        &[pair(program, interface), pair(ATTACH_XDP, SKB_MODE)],
    )
    .map(drop)
}

/// Two consecutive fields of 32 bits, on a little-endian processor.
fn pair(first: u32, second: u32) -> u64 {
    u64::from(first) | (u64::from(second) << 32)
}

/// Calls `bpf(2)` with the first fields of a `union bpf_attr`.
fn bpf(command: c_int, fields: &[u64]) -> io::Result<u32> {
    // SAFETY: the size is that of the fields, and these commands only read.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command, fields.as_ptr(), size_of_val(fields)) };
    checked("bpf", result as c_int).map(c_int::cast_unsigned)
}
