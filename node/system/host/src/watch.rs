//! Detects changes to this host's addresses, links, routes and rules, including changes that other
//! programs make to ours.

use crate::{interfaces, netlink, nftables::TableRemovals, reception, rtnl};
use netlink_sys::{Socket, protocols::NETLINK_ROUTE};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::{io, os::fd::AsFd, time::Duration};

/// Multicast groups of rtnetlink: links; addresses, routes and rules of both families; and the
/// settings of IPv4. A link that goes down removes its IPv4 routes without notification.
const GROUPS: [u32; 8] = [1, 5, 7, 8, 9, 11, 19, 24];

/// The message about one changed setting of a link: its type, the offsets of the setting's number
/// and of its value, and the number of `rp_filter`.
const NEW_SETTING: u16 = 80;
const SETTING: usize = HEADER + 14;
const SETTING_VALUE: usize = HEADER + 16;
const RP_FILTER: u16 = 3;

/// Layout of `netlink` messages: header length, and offsets of the originating port, a route's
/// protocol, and an address's or link's device.
const HEADER: usize = 16;
const PORT: usize = 12;
const ROUTE_PROTOCOL: usize = HEADER + 5;
const DEVICE: usize = HEADER + 4;

/// Maximum number of datagrams read per call.
const AT_ONCE: usize = 1024;

/// A socket that reports changes in the network namespace of the thread that opened it.
pub struct NetworkWatch {
    socket: Socket,
    /// The tunnel device. Changes to it concern our own state.
    device: Option<u32>,
    /// The port from which our own rules and routes are changed.
    port: u32,
    tables: Option<TableRemovals>,
}

/// A summary of the changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkChanges {
    /// The changes may affect outer packets.
    pub network: bool,
    /// The changes include addresses, or interfaces that have them.
    pub addresses: bool,
    /// Another program changed our own state
    /// ([`RouteProtection::restore`](crate::protection::RouteProtection::restore)).
    pub own: bool,
    /// One of our nftables tables may be gone; see [`NetworkWatch::with_tables`].
    pub tables: bool,
}

impl NetworkChanges {
    /// Anything that rtnetlink reports may have changed.
    const ALL: Self = Self {
        network: true,
        addresses: true,
        own: true,
        tables: false,
    };

    /// Whether anything has changed.
    pub fn anything(self) -> bool {
        self != Self::default()
    }

    fn add(&mut self, more: Self) {
        self.network |= more.network;
        self.addresses |= more.addresses;
        self.own |= more.own;
    }
}

impl NetworkWatch {
    /// Starts watching. Ignores changes made from this port
    /// ([`RouteProtection::port`](crate::protection::RouteProtection::port)).
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open(tun: &str, port: u32) -> io::Result<Self> {
        Ok(Self {
            socket: rtnl::listen(NETLINK_ROUTE, &GROUPS)?,
            device: nix::net::if_::if_nametoindex(tun).ok(),
            port,
            tables: None,
        })
    }

    /// Also watches for the removal of our nftables tables, if the kernel has netfilter.
    ///
    /// # Errors
    /// If the kernel returns another error.
    pub fn with_tables(mut self) -> io::Result<Self> {
        self.tables = match TableRemovals::open() {
            Err(e) if e.raw_os_error() == Some(libc::EPROTONOSUPPORT) => None,
            opened => Some(opened?),
        };
        Ok(self)
    }

    /// Waits up to `timeout` for changes and returns them.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn wait(&self, timeout: Duration) -> io::Result<NetworkChanges> {
        let sockets = self
            .tables
            .iter()
            .map(AsFd::as_fd)
            .chain([self.socket.as_fd()]);
        let mut fds = Vec::from_iter(sockets.map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        match poll(&mut fds, timeout) {
            Ok(0) | Err(nix::errno::Errno::EINTR) => Ok(NetworkChanges::default()),
            Ok(_) => Ok(self.changed()),
            Err(e) => Err(e.into()),
        }
    }

    /// Returns the changes since the last call.
    fn changed(&self) -> NetworkChanges {
        let mut changed = NetworkChanges::default();
        for _ in 0..AT_ONCE {
            match self.socket.recv_from_full() {
                Ok((datagram, _)) => changed.add(self.read(&datagram)),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                // The socket overflowed.
                Err(_) => changed = NetworkChanges::ALL,
            }
        }
        changed.tables = self.tables.as_ref().is_some_and(TableRemovals::any);
        changed
    }

    fn read(&self, datagram: &[u8]) -> NetworkChanges {
        let mut heard = NetworkChanges::default();
        let mut rest = datagram;
        while let Some(header) = rest.get(..HEADER) {
            let len = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
            let Some(message) = rest.get(..len.max(HEADER)) else {
                break;
            };
            heard.add(self.read_message(message));
            rest = rest
                .get(len.max(HEADER).next_multiple_of(4)..)
                .unwrap_or(&[]);
        }
        heard
    }

    fn read_message(&self, message: &[u8]) -> NetworkChanges {
        let number = |at: usize| {
            let bytes = message.get(at..at + 4)?;
            Some(u32::from_ne_bytes(bytes.try_into().ok()?))
        };
        let by_others = number(PORT) != Some(self.port);
        let network = NetworkChanges {
            network: true,
            ..NetworkChanges::default()
        };
        let own = NetworkChanges {
            own: by_others,
            ..NetworkChanges::default()
        };
        match u16::from_ne_bytes([message[4], message[5]]) {
            libc::RTM_NEWROUTE | libc::RTM_DELROUTE => match message.get(ROUTE_PROTOCOL) {
                Some(&(netlink::ROUTE_PROTOCOL | interfaces::PROTOCOL | reception::PROTOCOL)) => {
                    own
                }
                Some(_) => network,
                None => NetworkChanges::default(),
            },
            // A rule's owner is not checked: rules are few and rarely change.
            libc::RTM_NEWRULE | libc::RTM_DELRULE => NetworkChanges {
                network: by_others,
                ..own
            },
            // A filter that was loosened may have become strict again.
            NEW_SETTING
                if message.get(SETTING..SETTING_VALUE) == Some(&RP_FILTER.to_ne_bytes())
                    && number(SETTING_VALUE) == Some(1) =>
            {
                NetworkChanges {
                    own: true,
                    ..network
                }
            }
            // If such an address is new, its local route is reported too.
            libc::RTM_NEWADDR if is_renewable(message) && number(DEVICE) != self.device => {
                NetworkChanges::default()
            }
            libc::RTM_NEWADDR | libc::RTM_DELADDR | libc::RTM_NEWLINK | libc::RTM_DELLINK => {
                match number(DEVICE) == self.device {
                    true => own,
                    false => NetworkChanges {
                        addresses: true,
                        ..network
                    },
                }
            }
            _ => NetworkChanges::default(),
        }
    }
}

/// Whether a message describes a /32 or /128 with a lifetime, as a routed gateway has. The kernel
/// reports each renewal as a new address.
fn is_renewable(message: &[u8]) -> bool {
    let Some(&[family, prefix_len, flags]) = message.get(HEADER..HEADER + 3) else {
        return false;
    };
    let is_host = matches!(
        (i32::from(family), prefix_len),
        (libc::AF_INET, 32) | (libc::AF_INET6, 128)
    );
    is_host && u32::from(flags) & libc::IFA_F_PERMANENT == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u16, at: usize, value: u32) -> Vec<u8> {
        let mut bytes = vec![0; 32];
        bytes[..4].copy_from_slice(&32_u32.to_ne_bytes());
        bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
        bytes[at..at + 4].copy_from_slice(&value.to_ne_bytes());
        bytes
    }

    #[test]
    fn what_is_done_from_our_own_port_does_not_count() {
        let watch = NetworkWatch {
            socket: Socket::new(NETLINK_ROUTE).unwrap(),
            device: Some(7),
            port: 9,
            tables: None,
        };
        let heard = |network, addresses, own| NetworkChanges {
            network,
            addresses,
            own,
            tables: false,
        };
        let nothing = heard(false, false, false);
        let by = |port: u32, mut message: Vec<u8>| {
            message[PORT..PORT + 4].copy_from_slice(&port.to_ne_bytes());
            watch.read(&message)
        };
        let protocol = u32::from(netlink::ROUTE_PROTOCOL);
        let route = |protocol: u32| message(libc::RTM_DELROUTE, ROUTE_PROTOCOL, protocol.to_le());
        assert_eq!(by(9, route(protocol)), nothing);
        assert_eq!(by(8, route(protocol)), heard(false, false, true));
        assert_eq!(by(8, route(2)), heard(true, false, false));
        let rule = || message(libc::RTM_DELRULE, DEVICE, 0);
        assert_eq!(by(9, rule()), nothing);
        assert_eq!(by(0, rule()), heard(true, false, true));
        let address = |device| message(libc::RTM_DELADDR, DEVICE, device);
        assert_eq!(by(9, address(7)), nothing);
        assert_eq!(by(8, address(7)), heard(false, false, true));
        assert_eq!(by(9, address(2)), heard(true, true, false));
        let added = |family_length_flags: [u8; 3]| {
            let mut added = message(libc::RTM_NEWADDR, DEVICE, 2);
            added[HEADER..HEADER + 3].copy_from_slice(&family_length_flags);
            watch.read(&added)
        };
        assert_eq!(added([2, 32, 0]), nothing);
        assert_eq!(added([2, 32, 0x80]), heard(true, true, false));
        assert_eq!(added([10, 32, 0]), heard(true, true, false));
        // Messages in one datagram are merged, and truncated ones are skipped.
        let both = [route(protocol), message(libc::RTM_DELLINK, DEVICE, 2)].concat();
        assert_eq!(watch.read(&both), NetworkChanges::ALL);
        assert_eq!(watch.read(&both[..40]), heard(false, false, true));
        assert_eq!(watch.read(&[0; 16]), nothing);
        assert_eq!(watch.read(&[]), nothing);
    }
}
