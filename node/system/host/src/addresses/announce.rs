//! Announces a moved address to the neighbours: gratuitous ARP (RFC 5227 §2.3, RFC 5944 §4.6) and
//! unsolicited neighbour advertisements (RFC 4861 §7.2.6).
//!
//! Announcements are sent on packet sockets, which no `output` hook sees: only the `egress` hook of
//! the [`DeadMan`](crate::DeadMan) can block them.

use super::AssignedAddress;
use crate::{HostError, refused, sys};
use socket2::{Domain, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsFd, AsRawFd},
    time::Duration,
};

/// Announcement times after an address is taken: at once, then at growing intervals for neighbours
/// that missed it.
pub const ANNOUNCEMENTS: [Duration; 6] = [
    Duration::ZERO,
    Duration::from_millis(20),
    Duration::from_millis(100),
    Duration::from_millis(400),
    Duration::from_millis(1500),
    Duration::from_millis(5000),
];

pub(crate) const ETHERTYPE_ARP: u16 = 0x0806;
pub(crate) const ETHERTYPE_IPV6: u16 = 0x86dd;
pub(crate) const BROADCAST: [u8; 6] = [0xff; 6];
/// The Ethernet address of ff02::1 (RFC 2464 §7).
pub(crate) const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
pub(crate) const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// A packet socket of the network namespace in which it was made.
pub struct Announcer {
    socket: Socket,
}

impl Announcer {
    /// Opens the socket. The socket is only used for sending.
    ///
    /// # Errors
    /// If the process lacks `CAP_NET_RAW`.
    pub fn open() -> Result<Self, HostError> {
        let open = || {
            let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        let socket = open().map_err(|e| refused("open packet socket", e))?;
        Ok(Self { socket })
    }

    /// Announces an address once. On an interface without Ethernet addresses there is nothing to
    /// announce.
    ///
    /// # Errors
    /// If the interface is gone or down, or the [`DeadMan`](crate::DeadMan) blocks the
    /// announcement.
    pub fn announce(&self, taken: &AssignedAddress) -> Result<(), HostError> {
        let sent = self.send(taken);
        sent.map_err(|e| refused(&format!("announce {}", taken.address.addr()), e))
    }

    fn send(&self, taken: &AssignedAddress) -> io::Result<()> {
        let Some((name, mac)) = sys::ethernet(self.socket.as_fd(), taken.device)? else {
            return Ok(());
        };
        match taken.address.addr() {
            IpAddr::V4(address) => {
                // Some hosts update their caches only on requests, others only on replies.
                for operation in [Operation::Request, Operation::Reply] {
                    let packet = gratuitous_arp(operation, address, mac);
                    self.put(&packet, ETHERTYPE_ARP, taken.device, BROADCAST)?;
                }
                Ok(())
            }
            IpAddr::V6(address) => {
                let packet = advertisement(address, mac, forwards(&name));
                self.put(&packet, ETHERTYPE_IPV6, taken.device, ALL_NODES_MAC)
            }
        }
    }

    fn put(&self, packet: &[u8], ethertype: u16, device: u32, to: [u8; 6]) -> io::Result<()> {
        let to = sys::link_address(ethertype, device, to)?;
        self.socket.send_to(packet, &to).map(|_| ())
    }
}

impl std::fmt::Debug for Announcer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Announcer")
            .field(&self.socket.as_raw_fd())
            .finish()
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Operation {
    Request = 1,
    Reply = 2,
}

/// Sender and target are the address itself.
pub(crate) fn gratuitous_arp(operation: Operation, address: Ipv4Addr, mac: [u8; 6]) -> Vec<u8> {
    let target_mac = match operation {
        Operation::Request => [0; 6],
        // Linux accepts any other reply only if its entry is older than a second.
        Operation::Reply => mac,
    };
    arp(operation, (mac, address), (target_mac, address))
}

/// An ARP packet (RFC 826).
pub(crate) fn arp(
    operation: Operation,
    sender: ([u8; 6], Ipv4Addr),
    target: ([u8; 6], Ipv4Addr),
) -> Vec<u8> {
    // Ethernet, IPv4, lengths 6 and 4.
    let mut packet = vec![0, 1, 8, 0, 6, 4, 0, operation as u8];
    for (mac, address) in [sender, target] {
        packet.extend(mac);
        packet.extend(address.octets());
    }
    packet
}

/// Unsolicited, to all nodes.
fn advertisement(address: Ipv6Addr, mac: [u8; 6], router: bool) -> Vec<u8> {
    const ROUTER: u8 = 0x80;
    let flags = if router { ROUTER } else { 0 };
    advertisement_for((address, mac), (address, ALL_NODES), flags)
}

/// A neighbour advertisement with these flags and the override flag (RFC 4861 §4.4).
pub(crate) fn advertisement_for(
    (target, mac): (Ipv6Addr, [u8; 6]),
    (from, to): (Ipv6Addr, Ipv6Addr),
    flags: u8,
) -> Vec<u8> {
    const OVERRIDE: u8 = 0x20;
    let mut icmp = vec![136, 0, 0, 0, OVERRIDE | flags, 0, 0, 0];
    icmp.extend(target.octets());
    // Target link-layer address, one unit of eight bytes.
    icmp.extend([2, 1]);
    icmp.extend(mac);
    icmpv6((from, to), icmp)
}

/// An IPv6 packet with a message of neighbour discovery, whose checksum is filled in.
pub(super) fn icmpv6((from, to): (Ipv6Addr, Ipv6Addr), mut icmp: Vec<u8>) -> Vec<u8> {
    let sum = checksum(from, to, &icmp);
    icmp[2..4].copy_from_slice(&sum.to_be_bytes());

    let len = u8::try_from(icmp.len()).unwrap_or(u8::MAX);
    // Version 6, ICMPv6, hop limit 255.
    let mut packet = vec![0x60, 0, 0, 0, 0, len, 58, 255];
    packet.extend(from.octets());
    packet.extend(to.octets());
    packet.extend(icmp);
    packet
}

/// The checksum with the pseudo-header (RFC 8200 §8.1) of a message of an even number of bytes.
fn checksum(from: Ipv6Addr, to: Ipv6Addr, icmp: &[u8]) -> u16 {
    let length = u32::try_from(icmp.len()).unwrap_or(u32::MAX);
    crate::checksum::of(&[&from.octets(), &to.octets(), icmp], length + 58)
}

/// Whether the kernel's own advertisements mark this host as a router.
fn forwards(name: &str) -> bool {
    let path = format!("/proc/sys/net/ipv6/conf/{name}/forwarding");
    std::fs::read_to_string(path).is_ok_and(|v| v.trim() == "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_arp_say_who_has_the_address() {
        let address = Ipv4Addr::new(192, 0, 2, 9);
        let mac = [2, 0, 0, 0, 0, 7];
        let request = gratuitous_arp(Operation::Request, address, mac);
        let expected = [
            0, 1, 8, 0, 6, 4, 0, 1, 2, 0, 0, 0, 0, 7, 192, 0, 2, 9, 0, 0, 0, 0, 0, 0, 192, 0, 2, 9,
        ];
        assert_eq!(request, expected);
        let reply = gratuitous_arp(Operation::Reply, address, mac);
        assert_eq!(reply[7], 2);
        assert_eq!(reply[18..24], mac);
    }

    #[test]
    fn an_advertisement_sums_up() {
        let address: Ipv6Addr = "2001:db8::9".parse().unwrap();
        let packet = advertisement(address, [2, 0, 0, 0, 0, 7], true);
        assert_eq!(packet.len(), 40 + 32);
        assert_eq!(packet[5], 32);
        assert_eq!(packet[44], 0xa0);
        assert_eq!(checksum(address, ALL_NODES, &packet[40..]), 0);
        assert_eq!(advertisement(address, [2; 6], false)[44], 0x20);
    }
}
