//! Calls that the standard library has no safe wrapper for: socket options, link addresses and
//! scheduling.
//!
//! The only module of the crate with unsafe code.
#![allow(unsafe_code)]

use socket2::SockAddr;
use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd},
};

/// Sets an integer socket option.
///
/// # Errors
/// If the kernel returns an error.
pub fn set_option(fd: BorrowedFd<'_>, level: i32, name: i32, value: i32) -> io::Result<()> {
    set_option_bytes(fd, level, name, &value.to_ne_bytes())
}

/// Sets a socket option from the raw bytes of a structure.
///
/// # Errors
/// If the kernel returns an error.
pub fn set_option_bytes(fd: BorrowedFd<'_>, level: i32, name: i32, value: &[u8]) -> io::Result<()> {
    let len = libc::socklen_t::try_from(value.len())
        .map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    // SAFETY: the pointer refers to `len` live bytes, which the kernel copies.
    let result =
        unsafe { libc::setsockopt(fd.as_raw_fd(), level, name, value.as_ptr().cast(), len) };
    check(result).map(|_| ())
}

/// Reads an integer socket option.
///
/// # Errors
/// If the kernel returns an error.
pub fn option(fd: BorrowedFd<'_>, level: i32, name: i32) -> io::Result<i32> {
    option_bytes(fd, level, name).map(i32::from_ne_bytes)
}

/// Reads a socket option as `N` raw bytes.
///
/// # Errors
/// If the kernel returns an error.
pub fn option_bytes<const N: usize>(
    fd: BorrowedFd<'_>,
    level: i32,
    name: i32,
) -> io::Result<[u8; N]> {
    let mut value = [0; N];
    let mut len = socklen::<[u8; N]>();
    // SAFETY: both pointers are to live values, and the length is that of the first.
    let result = unsafe {
        libc::getsockopt(
            fd.as_raw_fd(),
            level,
            name,
            value.as_mut_ptr().cast(),
            &mut len,
        )
    };
    check(result).map(|_| value)
}

/// Builds the link-layer address for a packet socket.
///
/// # Errors
/// If the device index is out of range.
pub fn link_address(ethertype: u16, device: u32, mac: [u8; 6]) -> io::Result<SockAddr> {
    let mut link = libc::sockaddr_ll {
        sll_family: u16::try_from(libc::AF_PACKET).map_err(io::Error::other)?,
        sll_protocol: ethertype.to_be(),
        sll_ifindex: i32::try_from(device).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0; 8],
    };
    link.sll_addr[..6].copy_from_slice(&mac);
    // SAFETY: the storage is larger than any socket address and is aligned for it; what is written
    // is a whole sockaddr_ll of that length.
    let made = unsafe {
        SockAddr::try_init(|storage, len| {
            storage.cast::<libc::sockaddr_ll>().write(link);
            *len = socklen::<libc::sockaddr_ll>();
            Ok(())
        })
    };
    made.map(|((), address)| address)
}

/// Schedules the calling thread by `SCHED_FIFO`, which its children do not inherit.
pub(crate) fn schedule_fifo(priority: u32) -> io::Result<()> {
    let attributes = libc::sched_attr {
        size: 0, // as long as it was at first, which this is
        sched_policy: libc::SCHED_FIFO.cast_unsigned(),
        sched_flags: libc::SCHED_FLAG_RESET_ON_FORK.cast_unsigned().into(),
        sched_nice: 0,
        sched_priority: priority,
        sched_runtime: 0,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel only reads a struct that outlives the call.
    match unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Locks the present and future pages of this process in memory, each when it is first used.
pub(crate) fn lock_pages() -> io::Result<()> {
    // SAFETY: the call takes no pointer, and changes the content of no memory.
    let result =
        unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    check(result).map(drop)
}

/// Undoes [`lock_pages`].
pub(crate) fn unlock_pages() -> io::Result<()> {
    // SAFETY: the call takes no pointer, and changes the content of no memory.
    check(unsafe { libc::munlockall() }).map(drop)
}

/// The name and the address of an interface in a socket's network namespace; `None` if it is not
/// Ethernet. Unlike a list of all interfaces, this costs the same on a host that has thousands.
pub(crate) fn ethernet(fd: BorrowedFd<'_>, device: u32) -> io::Result<Option<(String, [u8; 6])>> {
    let request = ask_interface(fd, device, libc::SIOCGIFHWADDR)?;
    // SAFETY: the call has left an address in the union.
    let address = unsafe { request.ifr_ifru.ifru_hwaddr };
    let byte = |c: libc::c_char| c.to_ne_bytes()[0];
    let name = request
        .ifr_name
        .into_iter()
        .map(byte)
        .take_while(|b| *b != 0);
    let name = String::from_utf8_lossy(&name.collect::<Vec<_>>()).into_owned();
    let mac = std::array::from_fn(|i| byte(address.sa_data[i]));
    Ok((address.sa_family == libc::ARPHRD_ETHER).then_some((name, mac)))
}

/// The `IFF_` flags of an interface in a socket's network namespace.
pub(crate) fn link_flags(fd: BorrowedFd<'_>, device: u32) -> io::Result<i32> {
    let request = ask_interface(fd, device, libc::SIOCGIFFLAGS)?;
    // SAFETY: the call has left the flags in the union.
    Ok(unsafe { request.ifr_ifru.ifru_flags }.into())
}

/// Returns the name of an interface with the answer to a `query` that fills one `ifreq`.
fn ask_interface(fd: BorrowedFd<'_>, device: u32, query: libc::c_ulong) -> io::Result<libc::ifreq> {
    // SAFETY: all zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_ifru.ifru_ifindex = device.cast_signed();
    for call in [libc::SIOCGIFNAME, query] {
        // SAFETY: the kernel reads and writes one `ifreq`.
        check(unsafe { libc::ioctl(fd.as_raw_fd(), call as _, &raw mut request) })?;
    }
    Ok(request)
}

/// Makes an open `/dev/net/tun` a new device for bare IP packets, which ends with the descriptor.
pub(crate) fn create_tun(fd: BorrowedFd<'_>, name: &str) -> io::Result<()> {
    // SAFETY: all zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    let flags = u16::try_from(libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_TUN_EXCL);
    request.ifr_ifru.ifru_flags = flags.map_err(io::Error::other)?.cast_signed();
    // SAFETY: the kernel reads and writes one `ifreq`.
    check(unsafe { libc::ioctl(fd.as_raw_fd(), libc::TUNSETIFF, &raw mut request) }).map(drop)
}

/// Lets a TUN device outlive its descriptors. This user becomes the device's owner, since anyone
/// may attach to a device without an owner.
///
/// # Errors
/// If the kernel refuses.
pub fn persist_tun(fd: BorrowedFd<'_>) -> io::Result<()> {
    let owner = libc::c_ulong::from(nix::unistd::geteuid().as_raw());
    for (request, value) in [(libc::TUNSETOWNER, owner), (libc::TUNSETPERSIST, 1)] {
        // SAFETY: both requests take a number and no pointer.
        check(unsafe { libc::ioctl(fd.as_raw_fd(), request, value) })?;
    }
    Ok(())
}

/// Takes a descriptor for a netlink socket.
pub(crate) fn netlink_socket(fd: OwnedFd) -> netlink_sys::Socket {
    // SAFETY: the descriptor is open, and its ownership passes to the socket.
    unsafe { netlink_sys::Socket::from_raw_fd(fd.into_raw_fd()) }
}

/// The size of a type, as socket calls take it.
pub fn socklen<T>() -> libc::socklen_t {
    libc::socklen_t::try_from(size_of::<T>()).expect("a small type")
}

/// Converts a system call's return value into a result.
///
/// # Errors
/// The last OS error, if the call failed. Call this before any other system call.
pub fn check(result: i32) -> io::Result<i32> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(result)
}
