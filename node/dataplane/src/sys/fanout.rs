//! Groups of packet sockets that share the incoming packets (`PACKET_FANOUT`).

use evergate_host::sys::{check, option, set_option, socklen};
use socket2::SockFilter;
use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd},
    ptr,
};

/// A fanout group.
pub(crate) struct Fanout(i32);

impl Fanout {
    /// Creates a group from a bound socket. The program returns the index of the receiving socket,
    /// in joining order and modulo the group size.
    pub(crate) fn new(socket: BorrowedFd<'_>, program: &[SockFilter]) -> io::Result<Self> {
        let kind = libc::PACKET_FANOUT_CBPF | libc::PACKET_FANOUT_FLAG_UNIQUEID;
        // The kernel chooses the group id.
        let value = (kind << 16).cast_signed();
        set_option(socket, libc::SOL_PACKET, libc::PACKET_FANOUT, value)?;
        let program = libc::sock_fprog {
            len: program.len().try_into().map_err(io::Error::other)?,
            filter: program.as_ptr().cast_mut().cast(),
        };
        // SAFETY: `SockFilter` has the layout of `sock_filter`. The program has the stated length
        // and outlives the call, which only reads it.
        check(unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_PACKET,
                libc::PACKET_FANOUT_DATA,
                ptr::from_ref(&program).cast(),
                socklen::<libc::sock_fprog>(),
            )
        })?;
        option(socket, libc::SOL_PACKET, libc::PACKET_FANOUT).map(Self)
    }

    /// Adds another socket with the same binding.
    pub(crate) fn join(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        set_option(socket, libc::SOL_PACKET, libc::PACKET_FANOUT, self.0)
    }
}
