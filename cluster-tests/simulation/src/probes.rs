//! Replacements for the libc functions with which the doctor examines its host and the ports of
//! other members. The answers come from the world, so that no finding depends on the real machine.

#![allow(unsafe_code, reason = "these are functions of the C library")]

use crate::{
    conductor::{self, fail, real, simulated},
    config::SHARED,
    network::HostId,
    world::world,
};
use libc::{c_char, c_int, ifaddrs, sa_family_t, sockaddr, sockaddr_in, socklen_t};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

#[allow(clippy::cast_possible_truncation)]
const INET: sa_family_t = libc::AF_INET as sa_family_t;

/// The host of the calling process.
fn own_host() -> Option<HostId> {
    let process = Some(conductor::process());
    let scene = world().scene();
    scene.hosts.iter().position(|host| host.process == process)
}

/// The error of a connection to a cluster address, or `None` if it is accepted.
fn refusal(to: SocketAddrV4) -> Option<c_int> {
    let (Some(own), Some((host, path))) = (own_host(), world().listener(&to.to_string())) else {
        return Some(libc::ENETUNREACH);
    };
    if !world().connects(own, host, path) || world().scene().hosts[host].is_off {
        return Some(libc::EHOSTUNREACH);
    }
    let is_closed = world().scene().hosts[host].process.is_none();
    is_closed.then_some(libc::ECONNREFUSED)
}

/// Tells whether a member's port is open. The socket stays unconnected, and carries nothing.
///
/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    // SAFETY: every socket address begins with its family.
    if !simulated() || unsafe { (*address).sa_family } != INET {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real::connect(fd, address, length) };
    }
    // SAFETY: the family says that the address has this type.
    let to = unsafe { address.cast::<sockaddr_in>().read_unaligned() };
    let host = Ipv4Addr::from(u32::from_be(to.sin_addr.s_addr));
    let Some(error) = refusal(SocketAddrV4::new(host, u16::from_be(to.sin_port))) else {
        return 0;
    };
    fail(error);
    -1
}

/// The addresses of gateways that the calling process has put on its host.
fn own_addresses() -> Vec<Ipv4Addr> {
    let Some(host) = own_host() else {
        return Vec::new();
    };
    let scene = world().scene();
    let shared = scene.routing.holders.contains(&host).then_some(SHARED);
    let taken = scene.claims.addresses_of(host).into_iter();
    let taken = taken.filter_map(|address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    taken.chain(shared).collect()
}

/// An item of the list of addresses.
#[repr(C)]
struct Interface {
    link: ifaddrs,
    address: sockaddr_in,
}

/// Lists the addresses of gateways. The list is one allocation, as `freeifaddrs` expects.
///
/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn getifaddrs(list: *mut *mut ifaddrs) -> c_int {
    if !simulated() {
        // SAFETY: the caller upholds the original function's contract.
        return unsafe { real::getifaddrs(list) };
    }
    let addresses = own_addresses();
    // SAFETY: the caller passes a valid pointer. There is a zeroed item for each address, and each
    // is linked from the one before it.
    unsafe {
        list.write(std::ptr::null_mut());
        if addresses.is_empty() {
            return 0;
        }
        let items = libc::calloc(addresses.len(), size_of::<Interface>()).cast::<Interface>();
        assert!(!items.is_null(), "no memory");
        let mut next = list;
        for (at, address) in addresses.into_iter().enumerate() {
            let item = items.add(at);
            (*item).address.sin_family = INET;
            (*item).address.sin_addr.s_addr = address.to_bits().to_be();
            (*item).link.ifa_name = c"up0".as_ptr().cast_mut();
            (*item).link.ifa_addr = (&raw mut (*item).address).cast();
            next.write(item.cast());
            next = &raw mut (*item).link.ifa_next;
        }
    }
    0
}

/// Reports an empty disk of 4 GiB.
///
/// # Safety
/// Same contract as the libc function.
#[unsafe(no_mangle)]
unsafe extern "C" fn statvfs(path: *const c_char, disk: *mut libc::statvfs) -> c_int {
    // SAFETY: the caller upholds the original function's contract.
    let outcome = unsafe { real::statvfs(path, disk) };
    if simulated() && outcome == 0 {
        // SAFETY: the call above has just written it.
        let disk = unsafe { &mut *disk };
        disk.f_frsize = 4096;
        disk.f_blocks = 1 << 20;
        disk.f_bavail = disk.f_blocks;
    }
    outcome
}
