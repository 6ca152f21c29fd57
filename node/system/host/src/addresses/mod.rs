//! Adds and removes the addresses of virtual gateways.
//!
//! [`Addresses::set`] reconciles the interfaces with the desired addresses. The first call thus
//! removes an earlier process's leftovers, and each call restores missing addresses. Our addresses
//! are marked by their origin (`IFA_PROTO`, Linux 5.18). On older kernels they are recognised from
//! the list of all virtual gateway addresses.

pub(crate) mod announce;
pub(crate) mod conflict;
pub(crate) mod resolution;

pub use announce::{ANNOUNCEMENTS, Announcer};

use crate::{HostError, refused, rtnl::Rtnl};
use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{
        AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol,
        CacheInfo,
    },
};
use std::{io, net::IpAddr, time::Duration};

/// The device of the addresses of a routed gateway.
pub const LOOPBACK: &str = "lo";

/// The interfaces and the mark for virtual gateway addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressesConfig {
    /// Interface for outer addresses. Defaults to the one with the longest prefix that contains the
    /// address, or for a /32 or /128 that none contains to [`LOOPBACK`].
    pub outer_interface: Option<String>,
    /// Interface for inner addresses, with the same default.
    pub inner_interface: Option<String>,
    /// The mark of addresses that are ours.
    pub origin: u8,
}

/// The side of a virtual gateway that an address is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressSide {
    /// Towards peers.
    Outer,
    /// Towards the protected network.
    Inner,
}

/// An address that this process has put on an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignedAddress {
    /// The address.
    pub address: IpNet,
    /// Index of the interface.
    pub device: u32,
}

/// The changes made by [`Addresses::set`].
#[derive(Debug, Default)]
pub struct AddressChanges {
    /// Added addresses, which should be announced.
    pub added: Vec<AssignedAddress>,
    /// Removed addresses.
    pub removed: Vec<IpNet>,
    /// Failures. The other changes were still made.
    pub errors: Vec<HostError>,
}

/// Adds and removes interface addresses in the network namespace in which this value was created.
pub struct Addresses {
    config: AddressesConfig,
    rtnl: Rtnl,
}

/// An address on an interface, as the kernel lists it.
struct ListedAddress {
    address: IpNet,
    device: u32,
    origin: Option<u8>,
}

impl AddressesConfig {
    /// The default mark, which no well-known program uses.
    pub const ORIGIN: u8 = 0xe6;
}

impl Addresses {
    /// Opens the netlink socket without changing anything.
    ///
    /// # Errors
    /// If the socket cannot be opened.
    pub fn open(config: AddressesConfig) -> Result<Self, HostError> {
        let rtnl = Rtnl::open().map_err(|e| refused("open netlink socket", e))?;
        Ok(Self { config, rtnl })
    }

    /// The interface on which an address is or would be.
    ///
    /// # Errors
    /// If there is none.
    pub fn interface(&mut self, address: IpNet, side: AddressSide) -> Result<u32, HostError> {
        let present = self.present()?;
        self.choose(address, side, &present)
    }

    /// Removes an address whoever has added it, so that it can become a virtual gateway's.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn remove_from_host(&mut self, address: IpAddr) -> Result<(), HostError> {
        for listed in self
            .present()?
            .iter()
            .filter(|p| p.address.addr() == address)
        {
            promote_secondaries(listed.device);
            self.remove(listed)?;
        }
        Ok(())
    }

    /// Sets this process's addresses to exactly `wanted`, removing unwanted ones first. `all` lists
    /// the addresses of all virtual gateways, which count as ours on kernels without marks.
    ///
    /// # Errors
    /// If addresses cannot be listed. Per-address failures are in the result.
    pub fn set(
        &mut self,
        wanted: &[(IpNet, AddressSide)],
        all: &[IpNet],
    ) -> Result<AddressChanges, HostError> {
        let mut changed = AddressChanges::default();
        let present = self.present()?;
        // Every kernel that has marks has one on 127.0.0.1.
        let marks = present.iter().any(|p| p.origin.is_some());
        let origin = self.config.origin;
        let ours = |p: &ListedAddress| match p.origin {
            Some(mark) => mark == origin,
            None => !marks && all.iter().any(|a| a.addr() == p.address.addr()),
        };
        let mut places = Vec::new();
        for &(address, side) in wanted {
            match self.choose(address, side, &present) {
                Ok(device) => places.push(AssignedAddress { address, device }),
                Err(e) => changed.errors.push(e),
            }
        }
        for old in present.iter().filter(|p| ours(p)) {
            let stays = |t: &AssignedAddress| t.address == old.address && t.device == old.device;
            if places.iter().any(stays) {
                continue;
            }
            promote_secondaries(old.device);
            match self.remove(old) {
                Ok(()) => changed.removed.push(old.address),
                Err(e) => changed.errors.push(e),
            }
        }
        // The kernel may have removed more than was asked for.
        let is_untouched = changed.removed.is_empty() && changed.errors.is_empty();
        let left = if is_untouched {
            present
        } else {
            self.present()?
        };
        for place in places {
            let there = |p: &ListedAddress| p.address == place.address && p.device == place.device;
            if left.iter().any(there) {
                continue;
            }
            match self.add(&place) {
                Ok(()) => changed.added.push(place),
                Err(e) => changed.errors.push(e),
            }
        }
        Ok(changed)
    }

    /// Has the kernel remove an address after this time, rounded up to seconds. A missing address
    /// is added. The kernel avoids a deprecated IPv6 address when it chooses a source (RFC 6724
    /// §5).
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn set_lifetime(
        &mut self,
        place: &AssignedAddress,
        lifetime: Duration,
        is_deprecated: bool,
    ) -> Result<(), HostError> {
        // The largest value means for ever.
        let seconds = u32::try_from(lifetime.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
        let mut times = CacheInfo::default();
        times.ifa_valid = seconds;
        times.ifa_preferred = if is_deprecated { 0 } else { seconds };
        let mut message = self.own_message(place);
        message.attributes.push(AddressAttribute::CacheInfo(times));
        let request = RouteNetlinkMessage::NewAddress(message);
        let done = self.rtnl.request(request, NLM_F_CREATE | NLM_F_REPLACE);
        done.map_err(|e| refused(&format!("set the lifetime of {}", place.address), e))
    }

    /// Returns those of these addresses that are on any interface, whichever program added them.
    ///
    /// # Errors
    /// If addresses cannot be listed.
    pub fn found(&mut self, of: &[IpAddr]) -> Result<Vec<IpAddr>, HostError> {
        let present = self.present()?;
        let there = |a: &&IpAddr| present.iter().any(|p| p.address.addr() == **a);
        Ok(of.iter().filter(there).copied().collect())
    }

    fn choose(
        &self,
        address: IpNet,
        side: AddressSide,
        present: &[ListedAddress],
    ) -> Result<u32, HostError> {
        let configured = match side {
            AddressSide::Outer => &self.config.outer_interface,
            AddressSide::Inner => &self.config.inner_interface,
        };
        if let Some(name) = configured {
            return nix::net::if_::if_nametoindex(name.as_str())
                .map_err(|e| refused(&format!("find interface {name}"), e.into()));
        }
        let own = |p: &&ListedAddress| p.origin != Some(self.config.origin);
        let best = present
            .iter()
            .filter(own)
            .filter(|p| p.address.contains(&address.addr()) && p.address.addr() != address.addr())
            .max_by_key(|p| p.address.prefix_len());
        let is_single = address.prefix_len() == address.max_prefix_len();
        let routed = || {
            nix::net::if_::if_nametoindex(LOOPBACK)
                .ok()
                .filter(|_| is_single)
        };
        best.map(|p| p.device).or_else(routed).ok_or_else(|| {
            let what = format!("find an interface for {address}");
            refused(&what, io::Error::from(io::ErrorKind::NotFound))
        })
    }

    fn present(&mut self) -> Result<Vec<ListedAddress>, HostError> {
        let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let answers = self
            .rtnl
            .dump(request)
            .map_err(|e| refused("list addresses", e))?;
        let found = answers.into_iter().filter_map(|answer| match answer {
            RouteNetlinkMessage::NewAddress(message) => parse(&message),
            _ => None,
        });
        Ok(found.collect())
    }

    /// The description of an address as ours.
    fn own_message(&self, place: &AssignedAddress) -> AddressMessage {
        let mut message = message(place.address, place.device);
        let origin = AddressProtocol::from(self.config.origin);
        message.attributes.push(AddressAttribute::Protocol(origin));
        if place.address.addr().is_ipv6() {
            // Skip duplicate address detection, which takes a second (RFC 4862 §5.4). The previous
            // owner no longer answers, and the address is needed now.
            message.header.flags = AddressHeaderFlags::Nodad;
            let flags = AddressAttribute::Flags(AddressFlags::Nodad);
            message.attributes.push(flags);
        }
        message
    }

    fn add(&mut self, place: &AssignedAddress) -> Result<(), HostError> {
        let request = RouteNetlinkMessage::NewAddress(self.own_message(place));
        match self.rtnl.request(request, NLM_F_CREATE | NLM_F_EXCL) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => {
                Err(refused(&format!("add address {}", place.address), e))
            }
            _ => Ok(()),
        }
    }

    /// Removes an address; a missing address is not an error.
    fn remove(&mut self, old: &ListedAddress) -> Result<(), HostError> {
        let message = message(old.address, old.device);
        match self
            .rtnl
            .request(RouteNetlinkMessage::DelAddress(message), 0)
        {
            Err(e) if e.raw_os_error() != Some(libc::EADDRNOTAVAIL) => {
                Err(refused(&format!("remove address {}", old.address), e))
            }
            _ => Ok(()),
        }
    }
}

fn parse(message: &AddressMessage) -> Option<ListedAddress> {
    let mut local = None;
    let mut address = None;
    let mut origin = None;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(a) => local = Some(*a),
            AddressAttribute::Address(a) => address = Some(*a),
            AddressAttribute::Protocol(p) => origin = Some(u8::from(*p)),
            _ => {}
        }
    }
    // On a point-to-point link, `address` is that of the other end.
    let address = IpNet::new(local.or(address)?, message.header.prefix_len).ok()?;
    Some(ListedAddress {
        address,
        device: message.header.index,
        origin,
    })
}

fn message(address: IpNet, device: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = match address {
        IpNet::V4(_) => AddressFamily::Inet,
        IpNet::V6(_) => AddressFamily::Inet6,
    };
    message.header.prefix_len = address.prefix_len();
    message.header.index = device;
    let ip: IpAddr = address.addr();
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    message
}

/// Keeps the other addresses of a prefix when one is removed. If that cannot be set, the other
/// addresses are added again.
fn promote_secondaries(device: u32) {
    if let Ok(name) = nix::net::if_::if_indextoname(device)
        && let Ok(name) = name.to_str()
    {
        let path = format!("/proc/sys/net/ipv4/conf/{name}/promote_secondaries");
        if let Err(e) = std::fs::write(&path, "1") {
            tracing::debug!(path, error = %e, "cannot enable promote_secondaries");
        }
    }
}
