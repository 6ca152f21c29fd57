//! The system calls that the standard library lacks.

#![allow(unsafe_code)]
// The casts are of small constants, of sizes of structures, and of descriptors.
#![allow(clippy::cast_possible_truncation)]

use libc::c_int;
use std::{
    ffi::CString,
    fs::File,
    io, mem,
    net::SocketAddrV4,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
    ptr,
    time::Duration,
};

/// The result of a system call, which is negative after an error.
pub(super) fn checked(call: &str, result: c_int) -> io::Result<c_int> {
    if result >= 0 {
        return Ok(result);
    }
    let error = io::Error::last_os_error();
    Err(io::Error::new(error.kind(), format!("{call}: {error}")))
}

/// The index of an interface.
pub(super) fn interface(name: &str) -> io::Result<u32> {
    let text = CString::new(name)?;
    // SAFETY: the text is terminated.
    match unsafe { libc::if_nametoindex(text.as_ptr()) } {
        0 => Err(io::Error::other(format!("there is no interface {name}"))),
        index => Ok(index),
    }
}

/// A raw socket of an address family.
pub(super) fn socket(family: c_int) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointer, and nothing else owns the new descriptor.
    unsafe {
        let socket = checked("socket", libc::socket(family, libc::SOCK_RAW, 0))?;
        Ok(OwnedFd::from_raw_fd(socket))
    }
}

/// Sets a socket option.
pub(super) fn set<T>(fd: &impl AsRawFd, level: c_int, name: c_int, value: &T) -> io::Result<()> {
    let value = ptr::from_ref(value).cast();
    let size = size_of::<T>() as u32;
    // SAFETY: the size is that of the value.
    let result = unsafe { libc::setsockopt(fd.as_raw_fd(), level, name, value, size) };
    checked("setsockopt", result).map(drop)
}

/// Binds a socket to an address of its family.
pub(super) fn bind<T>(fd: &OwnedFd, address: &T) -> io::Result<()> {
    let address = ptr::from_ref(address).cast();
    let size = size_of::<T>() as u32;
    // SAFETY: the size is that of the address.
    checked("bind", unsafe { libc::bind(fd.as_raw_fd(), address, size) }).map(drop)
}

/// Makes room for thousands of packets.
pub(super) fn enlarge_receive_buffer(fd: &impl AsRawFd) -> io::Result<()> {
    set(fd, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, &(16_i32 << 20))
}

/// A packet socket on an interface. It receives the frames of an EtherType, or none with zero.
pub(super) fn packet_socket(name: &str, ether_type: u16) -> io::Result<OwnedFd> {
    let socket = socket(libc::AF_PACKET)?;
    enlarge_receive_buffer(&socket)?;
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ether_type.to_be(),
        sll_ifindex: interface(name)?.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    bind(&socket, &address)?;
    Ok(socket)
}

/// A new non-blocking TUN device without offloads.
pub(super) fn tun(name: &str) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true);
    let tun = options
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    // A `struct ifreq`: the name, and then the flags.
    let mut request = [0_u8; 40];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());
    // SAFETY: the request has the size that the call reads and writes.
    let result = unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    checked("TUNSETIFF", result).map(|_| tun)
}

/// Waits until there is something to read, or the time is over.
pub(super) fn is_readable(fd: &impl AsRawFd, timeout: Duration) -> io::Result<bool> {
    let mut entry = libc::pollfd {
        fd: fd.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    let timeout = c_int::try_from(timeout.as_millis()).unwrap_or(-1);
    // SAFETY: there is one entry.
    checked("poll", unsafe { libc::poll(&raw mut entry, 1, timeout) }).map(|ready| ready > 0)
}

/// Sends messages in one call, each with its destination if the socket needs one. Returns how many
/// were sent.
pub(super) fn send<'a>(
    fd: &impl AsRawFd,
    messages: impl Iterator<Item = (&'a [u8], Option<SocketAddrV4>)>,
) -> io::Result<usize> {
    let mut parts: Vec<_> = messages
        .map(|(bytes, to)| {
            (
                vector(bytes.as_ptr().cast_mut(), bytes.len()),
                to.map(address),
            )
        })
        .collect();
    let mut headers = Vec::with_capacity(parts.len());
    for (data, to) in &mut parts {
        let mut header = header(data);
        if let Some(to) = to {
            header.msg_hdr.msg_name = ptr::from_mut(to).cast();
            header.msg_hdr.msg_namelen = size_of::<libc::sockaddr_in>() as u32;
        }
        headers.push(header);
    }
    let count = headers.len() as u32;
    // SAFETY: the headers point into `parts` and the messages, which outlive the call.
    let sent = unsafe { libc::sendmmsg(fd.as_raw_fd(), headers.as_mut_ptr(), count, 0) };
    Ok(checked("sendmmsg", sent)? as usize)
}

/// Reads the messages that are waiting, one into each buffer. Returns their lengths.
pub(super) fn receive<const N: usize>(
    fd: &impl AsRawFd,
    buffers: &mut [[u8; N]],
) -> io::Result<Vec<usize>> {
    let mut parts: Vec<_> = buffers
        .iter_mut()
        .map(|b| vector(b.as_mut_ptr(), N))
        .collect();
    let mut headers: Vec<_> = parts.iter_mut().map(header).collect();
    let first = headers.as_mut_ptr();
    let count = headers.len() as u32;
    // SAFETY: the headers point into `parts` and the buffers, which outlive the call.
    let result = unsafe {
        libc::recvmmsg(
            fd.as_raw_fd(),
            first,
            count,
            libc::MSG_DONTWAIT as _,
            ptr::null_mut(),
        )
    };
    let count = match checked("recvmmsg", result) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
        result => result? as usize,
    };
    Ok(headers[..count]
        .iter()
        .map(|h| h.msg_len as usize)
        .collect())
}

fn vector(start: *mut u8, length: usize) -> libc::iovec {
    libc::iovec {
        iov_base: start.cast(),
        iov_len: length,
    }
}

fn header(data: &mut libc::iovec) -> libc::mmsghdr {
    // SAFETY: zero is valid for all fields.
    let mut header: libc::mmsghdr = unsafe { mem::zeroed() };
    header.msg_hdr.msg_iov = data;
    header.msg_hdr.msg_iovlen = 1;
    header
}

fn address(address: SocketAddrV4) -> libc::sockaddr_in {
    libc::sockaddr_in {
        sin_family: libc::AF_INET as u16,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr {
            s_addr: address.ip().to_bits().to_be(),
        },
        sin_zero: [0; 8],
    }
}
