//! The TUN device.

use crate::{
    PlaneError,
    sys::{self, TunQueueRole},
    userspace::virtio,
};
use smallvec::SmallVec;
use std::{
    fs::{File, OpenOptions},
    io::{self, IoSlice, Read, Write},
    os::{fd::AsFd, unix::fs::OpenOptionsExt},
};

/// Up to this many bytes, copying a packet behind its header costs less than a vectored write.
const COPIED: usize = 2048;

/// A TUN device, removed on drop. Each packet has an offload header ([`virtio`]), so that TCP
/// segments and UDP datagrams of one flow can pass as a single packet.
///
/// The device may have several queues, and the kernel picks one per flow. The kernel would move a
/// flow to the queue on which the reverse direction was last written, which reorders packets. All
/// writes therefore use a separate queue that is never read.
pub(crate) struct Tun {
    queues: Vec<File>,
    /// The write-only queue, if there are several queues.
    writing: Option<File>,
    /// Whether the kernel supports UDP GSO on the device (since Linux 6.2).
    udp_gso: bool,
}

impl Tun {
    /// Creates a device with `queues` read queues in the calling thread's network namespace.
    pub(crate) fn create(name: &str, queues: usize) -> Result<Self, PlaneError> {
        let failed = |source| PlaneError::Io {
            what: format!("create TUN device {name}"),
            source,
        };
        let first = match queues {
            ..=1 => attach(name, TunQueueRole::Only).map_err(failed)?,
            _ => attach(name, TunQueueRole::First).map_err(failed)?,
        };
        let udp_gso = offload(&first).map_err(failed)?;
        let mut all = vec![first];
        while all.len() < queues {
            all.push(attach(name, TunQueueRole::Another).map_err(failed)?);
        }
        let writing = match queues {
            ..=1 => None,
            _ => {
                let writing = attach(name, TunQueueRole::Another).map_err(failed)?;
                sys::detach_tun_queue(writing.as_fd()).map_err(failed)?;
                Some(writing)
            }
        };
        Ok(Self {
            queues: all,
            writing,
            udp_gso,
        })
    }

    /// Opens a device with one queue. A `persistent` device may exist already, and is not removed
    /// on drop.
    pub(crate) fn single(name: &str, persistent: bool) -> io::Result<Self> {
        let queue = match persistent {
            // A device that was created with `multi_queue` accepts only such queues.
            true => attach(name, TunQueueRole::Adopting).or_else(|e| match e.kind() {
                io::ErrorKind::InvalidInput => attach(name, TunQueueRole::Another),
                _ => Err(e),
            })?,
            false => attach(name, TunQueueRole::Only)?,
        };
        if persistent {
            evergate_host::sys::persist_tun(queue.as_fd())?;
        }
        Ok(Self {
            udp_gso: offload(&queue)?,
            queues: vec![queue],
            writing: None,
        })
    }

    /// Whether UDP GSO packets may be written.
    pub(crate) fn supports_udp_gso(&self) -> bool {
        self.udp_gso
    }

    /// Returns a queue's descriptor, for polling.
    pub(crate) fn queue(&self, queue: usize) -> &dyn AsFd {
        &self.queues[queue]
    }

    /// Reads an offload header and the packet behind it from this queue, and returns the packet's
    /// length. `None` if the queue is empty.
    pub(crate) fn read(&self, queue: usize, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        loop {
            match (&self.queues[queue]).read(buffer) {
                Ok(len) => return Ok(Some(len.saturating_sub(virtio::LEN))),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Hands a packet to the kernel as received on the device.
    pub(crate) fn write(&self, packet: &[u8]) -> io::Result<()> {
        let header = [0; virtio::LEN];
        if virtio::LEN + packet.len() > COPIED {
            return self.write_parts(&[IoSlice::new(&header), IoSlice::new(packet)]);
        }
        let mut whole = SmallVec::<u8, COPIED>::new();
        whole.extend_from_slice_copy(&header);
        whole.extend_from_slice_copy(packet);
        self.writer().write(&whole).map(|_| ())
    }

    /// Writes a packet given as an offload header and several slices.
    pub(crate) fn write_parts(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.writer().write_vectored(parts).map(|_| ())
    }

    fn writer(&self) -> &File {
        self.writing.as_ref().unwrap_or(&self.queues[0])
    }
}

/// Turns on the offloads, and returns whether UDP GSO is among them.
fn offload(queue: &File) -> io::Result<bool> {
    let with_udp = sys::set_tun_offload(queue.as_fd(), true).map(|()| true);
    with_udp.or_else(|_| sys::set_tun_offload(queue.as_fd(), false).map(|()| false))
}

fn attach(name: &str, queue: TunQueueRole) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    sys::attach_tun(file.as_fd(), name, queue)?;
    Ok(file)
}
