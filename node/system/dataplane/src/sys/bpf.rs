//! BPF maps, XDP programs and the links that attach them (`bpf(2)`).

use std::{
    ffi::CStr,
    io,
    os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
};

/// Commands, from `linux/bpf.h`.
const MAP_CREATE: libc::c_int = 0;
const MAP_UPDATE_ELEM: libc::c_int = 2;
const MAP_DELETE_ELEM: libc::c_int = 3;
const PROG_LOAD: libc::c_int = 5;
const LINK_CREATE: libc::c_int = 28;

const PROG_TYPE_XDP: u32 = 6;
const ATTACH_TYPE_XDP: u32 = 37;
const F_NO_PREALLOC: u32 = 1;
/// The program accepts packets in several buffers, so that drivers accept it with a jumbo MTU.
const F_XDP_HAS_FRAGS: u32 = 1 << 5;
/// The name that `bpftool` and `ip link` show.
const NAME: [u8; 16] = *b"evergate\0\0\0\0\0\0\0\0";
/// The program calls no helper that requires a particular licence.
const LICENCE: &CStr = c"";

/// The types of maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapKind {
    /// Values by index.
    Array = 2,
    /// Values by longest prefix.
    LpmTrie = 11,
    /// AF_XDP sockets by index.
    Sockets = 17,
}

/// The place where an XDP program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum XdpMode {
    /// In the network stack, behind any driver.
    Generic = 2,
    /// In the driver.
    Native = 4,
}

/// A map with keys of `K` bytes and values of `V` bytes.
#[derive(Debug)]
pub(crate) struct Map<const K: usize, const V: usize>(OwnedFd);

impl<const K: usize, const V: usize> Map<K, V> {
    /// Creates a map. Needs `CAP_BPF`.
    pub(crate) fn new(kind: MapKind, entries: u32) -> io::Result<Self> {
        let size = |bytes: usize| u32::try_from(bytes).map_err(io::Error::other);
        let flags = match kind {
            MapKind::LpmTrie => F_NO_PREALLOC,
            MapKind::Array | MapKind::Sockets => 0,
        };
        let fields = [kind as u32, size(K)?, size(V)?, entries, flags];
        // SAFETY: the attributes contain no pointer, and the command returns a new descriptor.
        unsafe { create(MAP_CREATE, &fields) }.map(Self)
    }

    /// Adds or replaces an entry.
    pub(crate) fn insert(&self, key: &[u8; K], value: &[u8; V]) -> io::Result<()> {
        self.change(MAP_UPDATE_ELEM, key, Some(value))
    }

    /// Removes an entry.
    pub(crate) fn remove(&self, key: &[u8; K]) -> io::Result<()> {
        self.change(MAP_DELETE_ELEM, key, None)
    }

    /// The number by which a program refers to the map.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    fn change(&self, command: i32, key: &[u8; K], value: Option<&[u8; V]>) -> io::Result<()> {
        #[repr(C)]
        struct Attributes {
            map: [u32; 2],
            key: u64,
            value: u64,
        }
        let attributes = Attributes {
            map: [self.descriptor().cast_unsigned(), 0],
            key: key.as_ptr() as u64,
            value: value.map_or(0, |value| value.as_ptr() as u64),
        };
        // SAFETY: key and value have the sizes that the map was created with, and are only read.
        unsafe { bpf(command, &attributes) }.map(drop)
    }
}

/// An XDP program that the kernel has verified.
#[derive(Debug)]
pub(crate) struct Program(OwnedFd);

/// The attachment of a program to an interface. The attachment ends when this value is dropped or
/// the process ends, even by a crash.
#[derive(Debug)]
pub(crate) struct XdpLink {
    _link: OwnedFd,
}

impl Program {
    /// Loads a program. Needs `CAP_BPF` and `CAP_NET_ADMIN`. The error includes the verifier's
    /// objection, if there is one.
    pub(crate) fn load(instructions: &[[u8; 8]]) -> io::Result<Self> {
        Self::verify(instructions, &mut []).or_else(|error| {
            let mut log = vec![0; 1 << 20];
            Self::verify(instructions, &mut log).map_err(|_| {
                let log = CStr::from_bytes_until_nul(&log).unwrap_or_default();
                // The last line has statistics.
                match log.to_string_lossy().lines().nth_back(1) {
                    Some(line) => io::Error::new(error.kind(), format!("{error}: {line}")),
                    None => error,
                }
            })
        })
    }

    fn verify(instructions: &[[u8; 8]], log: &mut [u8]) -> io::Result<Self> {
        #[repr(C)]
        struct Attributes {
            kind: u32,
            count: u32,
            instructions: u64,
            licence: u64,
            log_level: u32,
            log_size: u32,
            log: u64,
            kernel_version: u32,
            flags: u32,
            name: [u8; 16],
            device: u32,
            attach_type: u32,
        }
        let has_log = !log.is_empty();
        let attributes = Attributes {
            kind: PROG_TYPE_XDP,
            count: u32::try_from(instructions.len()).map_err(io::Error::other)?,
            instructions: instructions.as_ptr() as u64,
            licence: LICENCE.as_ptr() as u64,
            log_level: has_log.into(),
            log_size: u32::try_from(log.len()).map_err(io::Error::other)?,
            log: if has_log { log.as_mut_ptr() as u64 } else { 0 },
            kernel_version: 0,
            flags: F_XDP_HAS_FRAGS,
            name: NAME,
            device: 0,
            attach_type: ATTACH_TYPE_XDP,
        };
        // SAFETY: each pointer is to live memory of the stated length, of which only the log is
        // written. The command returns a new descriptor.
        unsafe { create(PROG_LOAD, &attributes) }.map(Self)
    }

    /// Attaches the program to an interface of the calling thread's network namespace. Fails if the
    /// interface has a program already.
    pub(crate) fn attach(&self, device: u32, mode: XdpMode) -> io::Result<XdpLink> {
        let program = self.0.as_raw_fd().cast_unsigned();
        let fields = [program, device, ATTACH_TYPE_XDP, mode as u32];
        // SAFETY: the attributes contain no pointer, and the command returns a new descriptor.
        unsafe { create(LINK_CREATE, &fields) }.map(|link| XdpLink { _link: link })
    }
}

/// Runs a command. The kernel takes the fields of `bpf_attr` beyond `attributes` as zero.
///
/// # Safety
/// Every pointer in `attributes` must be valid for what the command does with it.
unsafe fn bpf<T>(command: libc::c_int, attributes: &T) -> io::Result<RawFd> {
    let pointer = std::ptr::from_ref(attributes);
    // SAFETY: the attributes have the stated size; the caller vouches for their content.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, pointer, size_of::<T>()) };
    match RawFd::try_from(result) {
        Ok(result) if result >= 0 => Ok(result),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Runs a command that creates an object.
///
/// # Safety
/// As for [`bpf`]; and the command must return a new descriptor.
unsafe fn create<T>(command: libc::c_int, attributes: &T) -> io::Result<OwnedFd> {
    // SAFETY: the caller vouches for both.
    unsafe { Ok(OwnedFd::from_raw_fd(bpf(command, attributes)?)) }
}
