//! IPv4 forwarding in a container, whose `/proc/sys` is read-only. Netlink can set it for each
//! interface with `CAP_NET_ADMIN` alone; IPv6 has no such way.

use crate::{HostError, refused, rtnl::Rtnl};
use netlink_packet_route::{
    RouteNetlinkMessage,
    link::{AfSpecInet, AfSpecUnspec, InetDevConf, LinkAttribute, LinkMessage},
};
use nix::{
    net::if_::if_nameindex,
    sys::statvfs::{FsFlags, statvfs},
};
use std::{fs, io};

const SETTING: &str = "/proc/sys/net/ipv4/ip_forward";

/// Enables IPv4 forwarding on the present interfaces if it is off and cannot be set by `sysctl`.
/// Where `sysctl` works, the setting is left to the operator.
///
/// # Errors
/// If the kernel refuses.
pub fn forward_in_container() -> Result<(), HostError> {
    let is_off = fs::read_to_string(SETTING).is_ok_and(|value| value.trim() == "0");
    let is_fixed = statvfs(SETTING).is_ok_and(|fs| fs.flags().contains(FsFlags::ST_RDONLY));
    match is_off && is_fixed {
        true => forward_everywhere().map_err(|e| refused("enable IPv4 forwarding", e)),
        false => Ok(()),
    }
}

fn forward_everywhere() -> io::Result<()> {
    let mut rtnl = Rtnl::open()?;
    let mut settings = InetDevConf::default();
    settings.forwarding = 1;
    for interface in &if_nameindex()? {
        match set_ipv4(&mut rtnl, interface.index(), settings) {
            // The interface is gone, or has no IPv4.
            Err(e) if matches!(e.raw_os_error(), Some(libc::ENODEV | libc::EAFNOSUPPORT)) => {}
            set => set?,
        }
    }
    Ok(())
}

/// Changes those IPv4 settings of an interface that are not zero here.
pub(crate) fn set_ipv4(rtnl: &mut Rtnl, index: u32, settings: InetDevConf) -> io::Result<()> {
    let mut link = LinkMessage::default();
    link.header.index = index;
    let of_ipv4 = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(settings)]);
    link.attributes = vec![LinkAttribute::AfSpecUnspec(vec![of_ipv4])];
    rtnl.request(RouteNetlinkMessage::SetLink(link), 0)
}
